//! Parses what follows `@`.

use super::parse::{Parsed, Parser, Scope};
use super::{Bound, Interval, Node};
use crate::Result;
use crate::definition::{Flag, Switch};
use crate::geo::Circle;
use crate::shape::{Relation, Shape};
use crate::text::unescape;
use crate::words::quote;
use kevy_proto::resp::ErrorReply;

impl Parser<'_> {
    pub(super) fn predicate(&mut self, scope: Scope<'_>) -> Parsed {
        let name = self.scanner.word()?;
        if self.is_modern()
            && let Some(operator) = ["==", "!=", "<=", ">=", "<", ">"]
                .into_iter()
                .find(|operator| self.scanner.accept(operator))
        {
            return self.comparison(name, operator).map(Some);
        }
        if self.scanner.accept_all(&[":", "{"]) {
            return self.tags(self.resolve(name, "TAG")?);
        }
        if self.scanner.accept_all(&[":", "["]) {
            let node = self.bracket(name)?;
            self.scanner.expect("]")?;
            return Ok(Some(node));
        }
        let mut fields = Vec::from_iter(self.resolve(name, "TEXT").transpose());
        while self.scanner.accept("|") {
            self.scanner.accept("@");
            let name = self.scanner.word()?;
            fields.extend(self.resolve(name, "TEXT").transpose());
        }
        self.scanner.expect(":")?;
        if self.context.definition.has(Switch::NoFields) {
            return Err(ErrorReply::text(
                "Cannot search by text field in an index with NOFIELDS",
            ));
        }
        let chosen = (self.context.has_chosen_fields).then_some(&self.context.text_fields);
        let chosen = scope.fields.or(chosen);
        let searched = (self.context.definition.all_text_fields())
            .filter(|field| chosen.is_none_or(|chosen| chosen.contains(field)))
            .filter(|field| fields.contains(&Ok(*field)))
            .collect();
        let scope = Scope {
            fields: Some(&searched),
            ..scope
        };
        let node = if self.is_modern() {
            self.operand(scope)?
        } else {
            self.union(scope)?
        };
        // A syntax error in the operand is reported before a wrong field.
        fields
            .into_iter()
            .find_map(Result::err)
            .map_or(Ok(node), Err)
    }

    /// Finds a field of the given type. In dialect 1, any other name matches nothing.
    pub(super) fn resolve(&self, name: &[u8], kind: &str) -> Result<Option<usize>> {
        match self.context.definition.field(&unescape(name)) {
            Some((position, field)) if field.kind().name() == kind => Ok(Some(position)),
            _ if !self.is_modern() => Ok(None),
            Some(_) => Err(self
                .scanner
                .error_near(&format!("Expected a {kind} field"), name)),
            None => Err(self.scanner.error_near("Unknown field", name)),
        }
    }

    /// Reads what follows `ismissing(@`.
    pub(super) fn missing(&mut self) -> Result<Node> {
        let name = unescape(self.scanner.word()?);
        self.scanner.expect(")")?;
        match self.context.definition.field(&name) {
            Some((position, field)) if field.has(Flag::IndexMissing) => Ok(Node::Missing(position)),
            Some(_) => Err(quote(
                "'ismissing' requires field '",
                &name,
                "' to be defined with 'INDEXMISSING'",
            )),
            None => Err(self.scanner.error_near("Unknown field", &name)),
        }
    }

    /// Reads what follows `@field:[`.
    fn bracket(&mut self, name: &[u8]) -> Result<Node> {
        if self.is_modern() && self.scanner.accept("VECTOR_RANGE") {
            return self.vector_range(name);
        }
        if let Some((_, relation)) = Relation::NAMES
            .iter()
            .find(|(word, _)| self.scanner.accept(word))
        {
            let shape = Shape::parse(&self.argument()?)
                .ok_or(ErrorReply::text("Invalid WKT of a POINT or POLYGON"))?;
            let field = self.resolve(name, "GEOSHAPE")?;
            return Ok(field.map_or(Node::Nothing, |field| {
                Node::Shape(field, *relation, shape.into())
            }));
        }
        let start = self.scanner;
        let low = self.bound()?;
        let is_single = self.is_modern() && !low.is_exclusive && self.scanner.peek() == Some(b']');
        let high = if is_single { low } else { self.bound()? };
        if self.scanner.peek() == Some(b']') {
            return self.numeric(name, low, high);
        }
        self.scanner = start;
        let circle = Circle::parse([
            &self.argument()?,
            &self.argument()?,
            &self.argument()?,
            &self.argument()?,
        ])?;
        Ok(self
            .resolve(name, "GEO")?
            .map_or(Node::Nothing, |field| Node::Geo(field, circle)))
    }

    fn comparison(&mut self, name: &[u8], operator: &str) -> Result<Node> {
        let bound = Bound {
            is_exclusive: operator.len() == 1,
            ..self.bound()?
        };
        match operator {
            "<" | "<=" => self.numeric(name, Bound::inclusive(f64::NEG_INFINITY), bound),
            ">" | ">=" => self.numeric(name, bound, Bound::inclusive(f64::INFINITY)),
            "==" => self.numeric(name, bound, bound),
            _ => Ok(Node::Not(self.numeric(name, bound, bound)?.into())),
        }
    }

    fn numeric(&self, name: &[u8], low: Bound, high: Bound) -> Result<Node> {
        Ok(self
            .resolve(name, "NUMERIC")?
            .map_or(Node::Nothing, |field| {
                Node::Numeric(field, Interval { low, high })
            }))
    }

    fn bound(&mut self) -> Result<Bound> {
        self.scanner.accept(",");
        let is_exclusive = self.scanner.accept("(");
        let sign = if !self.scanner.accept("+") && self.scanner.accept("-") {
            -1.0
        } else {
            1.0
        };
        let start = self.scanner;
        let bound = Bound::parse(&self.argument()?).ok_or_else(|| start.error())?;
        Ok(Bound {
            number: sign * bound.number,
            is_exclusive: is_exclusive || bound.is_exclusive,
        })
    }
}

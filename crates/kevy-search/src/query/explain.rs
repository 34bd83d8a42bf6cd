//! Prints a parsed query, for `FT.EXPLAIN`.

use super::{Bound, Interval, Matcher, Node, Proximity, Query, Terms};
use crate::Result;
use crate::definition::Definition;
use crate::meter::Meter;
use crate::shape::Relation;
use crate::text::STEM_MARK;
use crate::words::name_of;
use std::borrow::Cow;

struct Printer<'a> {
    query: &'a Query,
    definition: &'a Definition,
    meter: &'a Meter<'a>,
    text: String,
}

impl Query {
    pub(crate) fn explain(&self, definition: &Definition, meter: &Meter<'_>) -> Result<String> {
        let mut printer = Printer {
            query: self,
            definition,
            meter,
            text: String::new(),
        };
        if let Some((count, clause)) = self.neighbours.zip(self.vectors.last()) {
            printer.line(0, "VECTOR {")?;
            printer.node(1, &self.root)?;
            printer.line(
                0,
                &format!(
                    "}} => {{K={count} nearest vectors in @{}}}",
                    printer.name(clause.field)
                ),
            )?;
        } else {
            printer.node(0, &self.root)?;
        }
        Ok(printer.text)
    }
}

impl Printer<'_> {
    fn line(&mut self, depth: usize, line: &str) -> Result<()> {
        self.text.extend([&"  ".repeat(depth), line, "\n"]);
        self.meter.allocate(2 * depth + line.len())
    }

    fn name(&self, field: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(self.definition.fields()[field].name())
    }

    fn node(&mut self, depth: usize, node: &Node) -> Result<()> {
        let less = |bound: &Bound| if bound.is_exclusive { "<" } else { "<=" };
        let head = match node {
            Node::Terms(terms) => return self.terms(depth, terms),
            Node::Nothing => "<empty>".into(),
            Node::All => "<WILDCARD>".into(),
            Node::And(_, Proximity::PHRASE) => "EXACT {".into(),
            Node::And(_, Proximity { slop, is_ordered }) => {
                let slop = slop.map_or_else(String::new, |slop| format!("SLOP {slop} "));
                format!(
                    "INTERSECT {slop}{}{{",
                    if *is_ordered { "INORDER " } else { "" }
                )
            }
            Node::Or(_) => "UNION {".into(),
            Node::Not(_) => "NOT{".into(),
            Node::Optional(_) => "OPTIONAL{".into(),
            Node::Weighted(weight, _) => format!("WEIGHT {weight} {{"),
            Node::Numeric(field, Interval { low, high }) => {
                format!(
                    "NUMERIC {{{:.6} {} @{} {} {:.6}}}",
                    low.number,
                    less(low),
                    self.name(*field),
                    less(high),
                    high.number
                )
            }
            Node::Geo(field, circle) => format!("GEO {}:{{{circle}}}", self.name(*field)),
            Node::Shape(field, relation, _) => format!(
                "GEOSHAPE {}:{{{}}}",
                self.name(*field),
                name_of(Relation::NAMES, relation)
            ),
            Node::Missing(field) => format!("ISMISSING{{{}}}", self.name(*field)),
            Node::VectorRange(clause) => {
                let clause = &self.query.vectors[*clause];
                format!(
                    "VECTOR {{Vectors within {} in @{}}}",
                    clause.radius,
                    self.name(clause.field)
                )
            }
        };
        self.line(depth, &head)?;
        node.children()
            .iter()
            .try_for_each(|child| self.node(depth + 1, child))?;
        if node.children().is_empty() {
            Ok(())
        } else {
            self.line(depth, "}")
        }
    }

    fn terms(&mut self, depth: usize, terms: &Terms) -> Result<()> {
        let show = |term: &[u8]| String::from_utf8_lossy(term).replace(char::from(STEM_MARK), "+");
        let mut scope = String::new();
        if !self
            .definition
            .all_text_fields()
            .eq(terms.fields.iter().copied())
        {
            let names: Vec<_> = terms.fields.iter().map(|field| self.name(*field)).collect();
            scope = format!(
                "{}@{}:",
                if terms.is_text { "" } else { "TAG:" },
                names.join("|")
            );
        }
        match &terms.matcher {
            Matcher::Pattern(pattern) => self.line(
                depth,
                &format!("{scope}WILDCARD{{{}}}", show(&pattern.to_text())),
            ),
            Matcher::Fuzzy(fuzzy) => {
                self.line(depth, &format!("{scope}FUZZY{{{}}}", show(fuzzy.word())))
            }
            Matcher::Word(word, variants) if variants.is_empty() => {
                self.line(depth, &(scope + &show(word)))
            }
            Matcher::Word(word, variants) => {
                self.line(depth, &format!("{scope}UNION {{"))?;
                self.line(depth + 1, &format!("{scope}{}", show(word)))?;
                for variant in variants {
                    self.line(depth + 1, &format!("{scope}{}(expanded)", show(variant)))?;
                }
                self.line(depth, "}")
            }
        }
    }
}

//! The operators of the query language, by recursive descent.
//!
//! From dialect 2 on, `-`, `~` and `@field:` apply to the next operand, and intersection binds tighter than `|`.
//! In dialect 1 the order from the tightest is: a run of plain words, `|`, `@field:`, intersection, and `-` and `~`.

use super::{Node, Proximity, Query, Scanner, VectorClause};
use crate::Result;
use crate::definition::{Definition, Switch};
use crate::limits::{MAX_QUERY_BYTES, check};
use crate::text::{Language, unescape, word_length};
use crate::words::{integer, invalid, keyword, named, non_negative, parse, quote, unsupported};
use kevy_proto::resp::ErrorReply;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

const BOOLEANS: &[(&str, bool)] = &[("true", true), ("1", true), ("false", false), ("0", false)];

/// The options of a request that change what its query means.
pub(crate) struct Context<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) dialect: u8,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(crate) language: Language,
    pub(crate) is_verbatim: bool,
    pub(crate) keeps_stop_words: bool,
    /// The text fields that are searched, in ascending order.
    pub(crate) text_fields: Arc<[usize]>,
    /// Whether `INFIELDS` has chosen `text_fields`. Otherwise a query may also name a field that is not ready.
    pub(crate) has_chosen_fields: bool,
    pub(crate) synonyms: &'a crate::definition::Synonyms,
    pub(crate) proximity: Proximity,
}

/// A part of a query, or `None` if it consists of stop words.
pub(super) type Parsed = Result<Option<Node>>;

/// The settings that words inherit from the operators around them.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    /// The fields of an enclosing `@field:`.
    pub(super) fields: Option<&'a Arc<[usize]>>,
    pub(super) is_verbatim: bool,
}

pub(super) struct Parser<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) scanner: Scanner<'a>,
    pub(super) vectors: Vec<VectorClause>,
    /// The length of the query with its parameters and synonyms so far.
    expanded_bytes: usize,
}

impl Query {
    pub(crate) fn parse(text: &[u8], context: &Context<'_>) -> Result<Self> {
        let mut parser = Parser {
            context,
            scanner: Scanner::new(text)?,
            vectors: Vec::new(),
            expanded_bytes: text.len(),
        };
        if text.trim_ascii() == b"*" {
            return Ok(Self {
                root: Node::All,
                ..Self::default()
            });
        }
        if parser.next_token().is_none() {
            return Ok(Self::default());
        }
        let root = parser
            .expression(Scope {
                fields: None,
                is_verbatim: context.is_verbatim,
            })?
            .unwrap_or_default();
        let has_knn = parser.is_modern() && parser.scanner.accept_all(&["=>", "["]);
        let neighbours = has_knn.then(|| parser.knn()).transpose()?;
        parser.scanner.expect_end()?;
        Ok(Self {
            root,
            vectors: parser.vectors,
            neighbours,
        })
    }
}

impl<'a> Parser<'a> {
    pub(super) fn is_modern(&self) -> bool {
        self.context.dialect >= 2
    }

    /// Skips punctuation that has no meaning, and returns the next byte.
    pub(super) fn next_token(&mut self) -> Option<u8> {
        loop {
            let byte = self.scanner.peek()?;
            let rest = self.scanner.rest();
            let is_quote = byte == b'\'' && self.is_modern() && !self.scanner.is_after_word() && {
                self.scanner
            }
            .quoted()
            .is_some();
            if is_quote
                || b"()[]{}|-~@:;\"*%$".contains(&byte)
                || rest.starts_with(b"=>")
                || word_length(rest) > 0
            {
                return Some(byte);
            }
            self.scanner.take(1);
        }
    }

    fn expression(&mut self, scope: Scope<'_>) -> Parsed {
        if self.is_modern() {
            self.union(scope)
        } else {
            self.intersection(scope)
        }
    }

    pub(super) fn union(&mut self, scope: Scope<'_>) -> Parsed {
        let mut children = Vec::new();
        loop {
            children.extend(if self.is_modern() {
                self.intersection(scope)?
            } else {
                self.operand(scope)?
            });
            self.next_token();
            if !self.scanner.accept("|") {
                return Ok(any_of(children));
            }
        }
    }

    fn intersection(&mut self, scope: Scope<'_>) -> Parsed {
        let mut children = Vec::new();
        loop {
            children.extend(if self.is_modern() {
                self.operand(scope)?
            } else {
                self.union(scope)?
            });
            if matches!(self.next_token(), None | Some(b')' | b'|' | b'=')) {
                return self.all_of(children, self.context.proximity);
            }
        }
    }

    pub(super) fn all_of(&self, mut children: Vec<Node>, proximity: Proximity) -> Parsed {
        if children.len() <= 1 {
            return Ok(children.pop());
        }
        if !proximity.is_free() && self.context.definition.has(Switch::NoOffsets) {
            return Err(ErrorReply::text(
                "Cannot search for phrases in an index with NOOFFSETS",
            ));
        }
        Ok(Some(Node::And(children, proximity)))
    }

    pub(super) fn operand(&mut self, scope: Scope<'_>) -> Parsed {
        self.scanner.enter()?;
        self.next_token();
        let governed = if self.is_modern() {
            Self::operand
        } else {
            Self::intersection
        };
        let node = if self.scanner.number_length().is_none() && self.scanner.accept("-") {
            // As in Redis, a negated word is not stemmed.
            governed(
                self,
                Scope {
                    is_verbatim: true,
                    ..scope
                },
            )?
            .map(|child| Node::Not(child.into()))
        } else if self.scanner.accept("~") {
            governed(self, scope)?.map(|child| Node::Optional(child.into()))
        } else if self.scanner.accept("(") {
            let node = self.expression(scope)?;
            self.scanner.expect(")")?;
            node
        } else if self.is_modern() && self.scanner.accept_all(&["ismissing", "(", "@"]) {
            Some(self.missing()?)
        } else if !(self.is_modern() && scope.fields.is_some()) && self.scanner.accept("@") {
            self.predicate(scope)?
        } else {
            self.text(scope)?
        };
        self.scanner.leave();
        self.with_attributes(node)
    }

    fn with_attributes(&mut self, mut node: Option<Node>) -> Parsed {
        let mut weight = None;
        self.attributes(&mut |parser, name, value| {
            // `$slop` and `$inorder` affect only an intersection. On other nodes they are parsed and have no effect.
            let unused = &mut Proximity::default();
            let proximity = if let Some(Node::And(_, proximity)) = &mut node {
                proximity
            } else {
                unused
            };
            match &*keyword(name) {
                b"WEIGHT" => weight = Some(non_negative(value, "$weight")?),
                b"SLOP" if parse(value) == Some(-1) => proximity.slop = None,
                b"SLOP" => proximity.slop = Some(integer(value, "$slop")?),
                b"INORDER" => {
                    proximity.is_ordered =
                        named(BOOLEANS, value).ok_or_else(|| invalid("$inorder"))?;
                }
                b"PHONETIC" if named(BOOLEANS, value) == Some(false) => {}
                _ => {
                    let Some(Node::VectorRange(clause)) = node else {
                        return Err(unsupported(name));
                    };
                    parser.set_vector_option(clause, name, value)?;
                }
            }
            Ok(())
        })?;
        Ok(node.map(|node| match weight {
            Some(weight) => Node::Weighted(weight, node.into()),
            None => node,
        }))
    }

    /// Reads an optional `=> { $name: value; ... }`.
    pub(super) fn attributes(
        &mut self,
        apply: &mut impl FnMut(&mut Self, &[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        if !self.scanner.accept_all(&["=>", "{"]) {
            return Ok(());
        }
        while self.scanner.accept("$") {
            let name = self.scanner.word()?;
            self.scanner.expect(":")?;
            let value = self.argument()?;
            apply(self, name, &value)?;
            if !self.scanner.accept(";") {
                break;
            }
        }
        self.scanner.expect("}")
    }

    /// Reads a parameter, or a literal number or name.
    pub(super) fn argument(&mut self) -> Result<Cow<'a, [u8]>> {
        self.scanner.accept(",");
        self.scanner.peek();
        if let Some(value) = self.parameter()? {
            return Ok(value.into());
        }
        match self.scanner.until(b" \t\r\n,;()]}|=") {
            [] => Err(self.scanner.error()),
            literal => Ok(unescape(literal)),
        }
    }

    /// Reads an optional `$name`.
    pub(super) fn parameter(&mut self) -> Result<Option<&'a [u8]>> {
        if !(self.is_modern() && self.scanner.accept_adjacent("$")) {
            return Ok(None);
        }
        let name = self.scanner.word()?;
        self.value_of(name).map(Some)
    }

    pub(super) fn value_of(&mut self, name: &[u8]) -> Result<&'a [u8]> {
        let value = *self
            .context
            .parameters
            .get(name)
            .ok_or_else(|| quote("No such parameter `", name, "`"))?;
        self.expand_by(value.len())?;
        Ok(value)
    }

    pub(super) fn expand_by(&mut self, bytes: usize) -> Result<()> {
        self.expanded_bytes += bytes;
        check("Length of the query", self.expanded_bytes, MAX_QUERY_BYTES)
    }
}

pub(super) fn any_of(mut children: Vec<Node>) -> Option<Node> {
    if children.len() <= 1 {
        children.pop()
    } else {
        Some(Node::Or(children))
    }
}

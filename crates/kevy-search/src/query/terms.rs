//! Parses the words and phrases of text fields, and the values of tag fields.

use super::parse::{Parsed, Parser, Scope, any_of};
use super::{Fuzzy, Matcher, Node, Pattern, Proximity, Terms};
use crate::Result;
use crate::definition::Flag;
use crate::limits::{MAX_FUZZY_BYTES, check};
use crate::text::{STEM_MARK, fold, unescape, unescape_punctuation, word_length};
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;

const MAX_EDITS: usize = 3;

impl<'a> Parser<'a> {
    /// Reads a word, pattern or phrase. In dialect 1, it reads a whole run of plain words.
    pub(super) fn text(&mut self, scope: Scope<'_>) -> Parsed {
        if !self.is_modern() && self.is_at_plain_word() {
            let mut words = Vec::new();
            while self.is_at_plain_word() {
                words.extend(self.word_or_affix(scope)?);
            }
            return self.all_of(words, self.context.proximity);
        }
        if let Some(phrase) = self.scanner.quoted() {
            return self.phrase(phrase, scope);
        }
        if let Some(pattern) = self.wildcard()? {
            return Ok(Some(self.leaf(
                scope,
                Matcher::Pattern(Pattern::parse(&fold(pattern), true)?),
            )));
        }
        let edits = (0..MAX_EDITS)
            .take_while(|_| self.scanner.accept_adjacent("%"))
            .count();
        if edits == 0 {
            return self.word_or_affix(scope);
        }
        let word = self.folded_word()?;
        check("Length of a fuzzy word", word.len(), MAX_FUZZY_BYTES)?;
        self.scanner.expect(&"%".repeat(edits))?;
        Ok(Some(
            self.leaf(scope, Matcher::Fuzzy(Fuzzy::new(word, edits))),
        ))
    }

    fn is_at_plain_word(&mut self) -> bool {
        self.next_token();
        let rest = self.scanner.rest();
        let length = word_length(rest);
        length > 0 && rest.get(length) != Some(&b'*')
    }

    fn word_or_affix(&mut self, scope: Scope<'_>) -> Parsed {
        let is_open_before = self.scanner.accept_adjacent("*");
        let rest = self.scanner.rest();
        if is_open_before && word_length(rest) == 0 && !rest.starts_with(b"$") {
            let is_allowed = self.is_modern() && scope.fields.is_none();
            return if is_allowed {
                Ok(Some(Node::All))
            } else {
                Err(self.scanner.error())
            };
        }
        let word = self.folded_word()?;
        let is_open_after = self.scanner.accept_adjacent("*");
        if is_open_before || is_open_after {
            let pattern = Pattern::around(is_open_before, (&word, true), is_open_after)?;
            return Ok(Some(self.leaf(scope, Matcher::Pattern(pattern))));
        }
        let mut words = Vec::new();
        self.context
            .language
            .segment(&word, &mut |word| words.push(word.to_vec()));
        self.sequence(words, scope)
    }

    fn folded_word(&mut self) -> Result<Vec<u8>> {
        let word = if let Some(value) = self.parameter()? {
            unescape_punctuation(value).into()
        } else if let Some(length) = self.scanner.number_length() {
            self.scanner.take(length).into()
        } else {
            unescape(self.scanner.word()?)
        };
        Ok(fold(&word).into())
    }

    fn phrase(&mut self, text: &[u8], scope: Scope<'_>) -> Parsed {
        let mut words = Vec::from_iter(text.is_empty().then(Vec::new));
        self.context
            .language
            .for_each_word(text, &mut |word| words.push(word.to_vec()));
        self.sequence(
            words,
            Scope {
                is_verbatim: true,
                ..scope
            },
        )
    }

    /// Matches words that follow each other.
    fn sequence(&mut self, words: Vec<Vec<u8>>, scope: Scope<'_>) -> Parsed {
        let mut children = Vec::new();
        for word in words {
            if word.is_empty() {
                self.check_empty(scope.fields.unwrap_or(&self.context.text_fields))?;
            }
            if self.context.keeps_stop_words || !self.context.definition.is_stop_word(&word) {
                let variants = if scope.is_verbatim {
                    Vec::new()
                } else {
                    self.variants(&word)?
                };
                children.push(self.leaf(scope, Matcher::Word(word, variants)));
            }
        }
        self.all_of(children, Proximity::PHRASE)
    }

    /// The other terms that a query word matches: its stem and its synonyms. The stem is listed with and without `STEM_MARK`, since a
    /// word that equals its stem is indexed only as itself.
    fn variants(&mut self, word: &[u8]) -> Result<Vec<Vec<u8>>> {
        let stem = self.context.language.stem(word);
        let mut variants = vec![[&[STEM_MARK], &*stem].concat(), stem.into()];
        for synonym in self.context.synonyms.of(word) {
            self.expand_by(synonym.len() + 1)?;
            variants.push(synonym.to_vec());
        }
        variants.retain(|variant| variant != word);
        variants.sort_unstable();
        variants.dedup();
        Ok(variants)
    }

    fn leaf(&self, scope: Scope<'_>, matcher: Matcher) -> Node {
        Node::Terms(Terms {
            fields: scope.fields.unwrap_or(&self.context.text_fields).clone(),
            is_text: true,
            matcher,
        })
    }

    /// Reads an optional `w'pattern'`.
    fn wildcard(&mut self) -> Result<Option<&'a [u8]>> {
        if !(self.is_modern() && self.scanner.rest().starts_with(b"w'")) {
            return Ok(None);
        }
        self.scanner.take(1);
        let text = self.scanner.quoted().ok_or_else(|| self.scanner.error())?;
        text.strip_prefix(b"$")
            .map_or(Ok(text), |name| self.value_of(name))
            .map(Some)
    }

    fn check_empty(&self, fields: &[usize]) -> Result<()> {
        let schema = self.context.definition.fields();
        if fields.is_empty()
            || fields
                .iter()
                .any(|field| schema[*field].has(Flag::IndexEmpty))
        {
            return Ok(());
        }
        Err(ErrorReply::text(
            "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
        ))
    }

    /// Reads what follows `@field:{`.
    pub(super) fn tags(&mut self, field: Option<usize>) -> Parsed {
        let fields: Arc<[usize]> = field.as_slice().into();
        let mut children = Vec::new();
        while children.is_empty() || self.scanner.accept("|") {
            let matcher = self.tag(field)?;
            children.push(Node::Terms(Terms {
                fields: fields.clone(),
                is_text: false,
                matcher,
            }));
        }
        self.scanner.expect("}")?;
        Ok(any_of(children))
    }

    fn tag(&mut self, field: Option<usize>) -> Result<Matcher> {
        let keeps_case = field
            .is_some_and(|field| self.context.definition.fields()[field].has(Flag::CaseSensitive));
        let normalize = |text: &[u8]| {
            if keeps_case {
                text.to_vec()
            } else {
                fold(text).into()
            }
        };
        self.scanner.peek();
        if let Some(pattern) = self.wildcard()? {
            return Pattern::parse(&normalize(pattern), !keeps_case).map(Matcher::Pattern);
        }
        let is_open_before = self.scanner.accept_adjacent("*");
        let tag = normalize(&self.tag_text()?);
        let is_open_after = self.scanner.accept("*");
        if is_open_before || is_open_after {
            return Pattern::around(is_open_before, (&tag, !keeps_case), is_open_after)
                .map(Matcher::Pattern);
        }
        if tag.is_empty() {
            self.check_empty(field.as_slice())?;
        }
        Ok(Matcher::Word(tag, Vec::new()))
    }

    fn tag_text(&mut self) -> Result<Vec<u8>> {
        if let Some(value) = self.parameter()? {
            return Ok(unescape_punctuation(value));
        }
        if let Some(text) = self.scanner.quoted() {
            return Ok(unescape_punctuation(text));
        }
        // Unescaped white space between words stands for one space.
        let mut words = Vec::new();
        while self.scanner.peek().is_some() {
            let sign = self.scanner.number_length().is_some()
                && !self.scanner.is_after_word()
                && self.scanner.accept("-");
            match self.scanner.until(b" \t\r\n()[]{}|-~@:;\"*%$") {
                [] => break,
                word => words.push([&b"-"[..usize::from(sign)], &unescape(word)].concat()),
            }
        }
        if words.is_empty() {
            Err(self.scanner.error())
        } else {
            Ok(words.join(&b' '))
        }
    }
}

//! The options that all commands with a query share.

use super::{Command, Defaults, Order, Request};
use crate::Result;
use crate::definition::{Definition, Synonyms};
use crate::index::Scorer;
use crate::memory::{Account, Pool};
use crate::query::{Context, Proximity, Query};
use crate::row::{Measure, Origin, Projection};
use crate::text::Language;
use crate::words::{Words, keyword, parse, quote, unsupported};
use kevy_proto::resp::ErrorReply;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Options<'a> {
    definition: &'a Arc<Definition>,
    context: Context<'a>,
    keys: Option<Words<'a>>,
    payload: Option<&'a [u8]>,
    scorer: Scorer,
    timeout_ms: u64,
    defaults: &'a Defaults,
    pool: &'a Arc<Pool>,
}

impl<'a> Options<'a> {
    pub(super) fn new(
        (definition, synonyms): (&'a Arc<Definition>, &'a Synonyms),
        defaults: &'a Defaults,
        pool: &'a Arc<Pool>,
    ) -> Self {
        let context = Context {
            definition,
            dialect: defaults.dialect,
            parameters: BTreeMap::new(),
            language: definition.language(),
            is_verbatim: false,
            keeps_stop_words: false,
            text_fields: definition.all_text_fields().collect(),
            has_chosen_fields: false,
            synonyms,
            proximity: Proximity::default(),
        };
        Self {
            definition,
            context,
            keys: None,
            payload: None,
            scorer: defaults.scorer,
            timeout_ms: defaults.timeout_ms,
            defaults,
            pool,
        }
    }

    /// Reads the option `word`. Returns false if it is not a shared one.
    pub(super) fn parse(&mut self, word: &[u8], words: &mut Words<'a>) -> Result<bool> {
        let context = &mut self.context;
        match &*keyword(word) {
            b"DIALECT" => {
                let dialect =
                    parse(words.value("DIALECT")?).filter(|dialect| (1..=4).contains(dialect));
                context.dialect =
                    dialect.ok_or(ErrorReply::text("DIALECT requires an integer from 1 to 4"))?;
            }
            b"PARAMS" => {
                let mut pairs = words.list("PARAMS")?;
                while let Some(name) = pairs.next() {
                    if context
                        .parameters
                        .insert(name, pairs.value("PARAMS")?)
                        .is_some()
                    {
                        return Err(quote("Duplicate parameter `", name, "`"));
                    }
                }
            }
            b"LANGUAGE" => {
                let name = words.value("LANGUAGE")?;
                context.language =
                    Language::named(name).ok_or_else(|| quote("No such language `", name, "`"))?;
            }
            b"INFIELDS" => {
                let names = words.list("INFIELDS")?;
                let is_named = |field: &usize| {
                    names
                        .iter()
                        .any(|name| name == self.definition.fields()[*field].name())
                };
                context.has_chosen_fields = names.len() > 0;
                let is_searched = |field: &usize| names.len() == 0 || is_named(field);
                context.text_fields = self
                    .definition
                    .all_text_fields()
                    .filter(is_searched)
                    .collect();
            }
            b"SCORER" => {
                let name = words.value("SCORER")?;
                self.scorer =
                    Scorer::named(name).ok_or_else(|| quote("No such scorer ", name, ""))?;
            }
            b"VERBATIM" => context.is_verbatim = true,
            b"NOSTOPWORDS" => context.keeps_stop_words = true,
            b"SLOP" if words.accept("-1") => context.proximity.slop = None,
            b"SLOP" => context.proximity.slop = Some(words.integer("SLOP")?),
            b"INORDER" => context.proximity.is_ordered = true,
            b"INKEYS" => self.keys = Some(words.list("INKEYS")?),
            b"PAYLOAD" => self.payload = Some(words.value("PAYLOAD")?),
            b"TIMEOUT" => self.timeout_ms = words.integer("TIMEOUT")? as u64,
            // These options say whether the total must be exact. It always is.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            b"FORMAT" if words.accept("STRING") => {}
            b"FORMAT" | b"EXPANDER" | b"EXPLAINSCORE" => {
                return Err(unsupported(word));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Makes dialect 2 the default, unless a later one is.
    pub(super) fn use_modern_dialect(&mut self) {
        self.context.dialect = self.context.dialect.max(2);
    }

    pub(super) fn definition(&self) -> &'a Definition {
        self.definition
    }

    pub(super) fn defaults(&self) -> &Defaults {
        self.defaults
    }

    pub(super) fn scorer(&self) -> Scorer {
        self.scorer
    }

    pub(super) fn query(&self, text: &[u8]) -> Result<Query> {
        Query::parse(text, &self.context)
    }

    /// The result columns for the query's named vector distances, limited to the names that `is_wanted` accepts.
    pub(super) fn distances(
        &self,
        query: &Query,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Projection> {
        let mut projection = Projection::new(self.context.dialect, self.definition.key_type());
        for (position, clause) in query.vectors.iter().enumerate() {
            let Some(name) = &clause.name else { continue };
            if self.definition.field(name).is_some() {
                return Err(quote("Property `", name, "` already exists in schema"));
            }
            if projection.slot(name).is_some() {
                return Err(quote("Property `", name, "` specified more than once"));
            }
            if is_wanted(name) {
                projection.add(name, Origin::Measure(Measure::Distance(position)))?;
            }
        }
        Ok(projection)
    }

    /// A request for all matches in the order of their keys, without scores or fields.
    pub(super) fn request(&self, command: Command, query: Query) -> Request {
        Request {
            definition: self.definition.clone(),
            command,
            query,
            keys: self
                .keys
                .map(|keys| keys.iter().map(<[u8]>::to_vec).collect()),
            scorer: None,
            payload: self.payload.map(<[u8]>::to_vec),
            order: Order::default(),
            page: 0..usize::MAX,
            projection: Arc::default(),
            timeout_ms: self.timeout_ms,
            streamed: None,
            text: None,
            hybrid: None,
            account: Arc::new(Account::new(self.pool)),
        }
    }
}

//! A parsed command that reads an index.

mod excerpts;
mod hybrid;
mod merge;
mod options;
mod part;
mod search;
mod spelling;

pub(crate) use hybrid::Hybrid;
pub use part::Part;
pub(crate) use part::{Hit, Rank};
pub(crate) use search::{Layout, Order, SortKey};
pub(crate) use spelling::Correction;

use crate::Result;
use crate::aggregate::{Pipeline, Step};
use crate::definition::{Definition, FieldKind, Synonyms};
use crate::index::Scorer;
use crate::limits::MAX_RESULTS;
use crate::memory::{Account, Pool};
use crate::meter::Meter;
use crate::query::{Matcher, Node, Pattern, Query, Terms};
use crate::row::Projection;
use crate::words::{Words, keyword, unknown};
use excerpts::Excerpts;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use options::Options;
use spelling::Spelling;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The settings that apply where a request has no option of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// Zero means no limit.
    pub timeout_ms: u64,
    pub dialect: u8,
    pub scorer: Scorer,
    /// The most results of `FT.SEARCH`, and the most rows of `FT.AGGREGATE` without a cursor.
    pub most_results: usize,
    pub most_rows: usize,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            timeout_ms: 10_000,
            dialect: 1,
            scorer: Scorer::default(),
            most_results: MAX_RESULTS,
            most_rows: usize::MAX,
        }
    }
}

#[derive(Debug)]
enum Command {
    Search(Layout, Excerpts),
    Aggregate(Arc<Pipeline>),
    Explain(Query),
    TagValues,
    SpellCheck(Spelling),
    Get { is_multiple: bool },
}

#[derive(Debug)]
pub struct Request {
    definition: Arc<Definition>,
    command: Command,
    query: Query,
    /// The keys of `INKEYS` or `FT.MGET`. If set, no other key matches.
    keys: Option<Vec<Vec<u8>>>,
    /// `None` if the answer does not depend on scores.
    scorer: Option<Scorer>,
    payload: Option<Vec<u8>>,
    order: Order,
    /// The range of the sorted matches that `LIMIT` selects.
    page: Range<usize>,
    projection: Arc<Projection>,
    timeout_ms: u64,
    /// The pipeline whose first stages the shards run on their matches.
    streamed: Option<Arc<Pipeline>>,
    account: Arc<Account>,
    /// Set if the request wants a cursor.
    text: Option<Arc<RequestText>>,
    /// The searches of `FT.HYBRID`, which take the place of `query`.
    hybrid: Option<Box<Hybrid>>,
}

/// What it takes to parse a request again.
pub(crate) type RequestText = (RequestBuffer, Defaults);

impl Request {
    /// Parses `FT.SEARCH`, `FT.AGGREGATE`, `FT.HYBRID`, `FT.EXPLAIN`, `FT.TAGVALS`, `FT.SPELLCHECK`, `FT.GET` or `FT.MGET`.
    pub fn parse(
        (definition, synonyms): (&Arc<Definition>, &Synonyms),
        args: Args<'_>,
        defaults: &Defaults,
        pool: &Arc<Pool>,
    ) -> Result<Self> {
        let name = args.get(0).unwrap_or_default();
        let words = Words::new(args, 2);
        let options = Options::new((definition, synonyms), defaults, pool);
        match &*keyword(name) {
            b"FT.SEARCH" => search::parse(options, words),
            b"FT.AGGREGATE" => {
                let mut request = Self::aggregate(options, words)?;
                request.text = (request.wants_cursor())
                    .then(|| Arc::new((RequestBuffer::from_args(args), *defaults)));
                Ok(request)
            }
            b"FT.HYBRID" => hybrid::parse(options, words),
            b"FT.EXPLAIN" => {
                let search = search::parse(options, words)?;
                Ok(Self {
                    command: Command::Explain(search.query),
                    query: Query::default(),
                    ..search
                })
            }
            b"FT.TAGVALS" => Self::tag_values(&options, words),
            b"FT.SPELLCHECK" => spelling::parse(options, words),
            b"FT.GET" if words.len() == 1 => Ok(Self::get(&options, words, false)),
            b"FT.MGET" => Ok(Self::get(&options, words, true)),
            _ => Err(unknown(name)),
        }
    }

    fn aggregate<'a>(mut options: Options<'a>, mut words: Words<'a>) -> Result<Self> {
        let text = words.value("FT.AGGREGATE")?;
        // Collect the steps first, and compile them last. They may use distances that the query names, and parsing the query needs
        // options such as `PARAMS`, which may follow the steps.
        let mut steps = Vec::new();
        while let Some(word) = words.next() {
            if !options.parse(word, &mut words)? {
                steps.push(Step::parse(word, &mut words)?);
            }
        }
        let query = options.query(text)?;
        let (projection, pipeline) = Pipeline::new(
            options.definition(),
            options.distances(&query, &|_| true)?,
            &steps,
            options.defaults().most_rows,
        )?;
        let (pipeline, is_nearest) = (Arc::new(pipeline), query.neighbours.is_some());
        Ok(Self {
            scorer: pipeline.adds_scores().then_some(options.scorer()),
            page: if is_nearest {
                0..usize::MAX
            } else {
                pipeline.page()
            },
            streamed: (pipeline.is_streamed() && !is_nearest).then(|| Arc::clone(&pipeline)),
            projection,
            ..options.request(Command::Aggregate(pipeline), query)
        })
    }

    fn tag_values(options: &Options<'_>, mut words: Words<'_>) -> Result<Self> {
        let (position, field) = options
            .definition()
            .field(words.value("FT.TAGVALS")?)
            .ok_or(ErrorReply::text("No such field"))?;
        words.end()?;
        if *field.kind() != FieldKind::Tag {
            return Err(ErrorReply::text("Not a tag field"));
        }
        let root = Node::Terms(Terms {
            fields: [position].into(),
            is_text: false,
            matcher: Matcher::Pattern(Pattern::parse(b"*", false)?),
        });
        Ok(options.request(
            Command::TagValues,
            Query {
                root,
                ..Query::default()
            },
        ))
    }

    fn get(options: &Options<'_>, keys: Words<'_>, is_multiple: bool) -> Self {
        let mut projection = Projection::default();
        projection.load_all();
        Self {
            keys: Some(keys.iter().map(<[u8]>::to_vec).collect()),
            projection: projection.into(),
            ..options.request(
                Command::Get { is_multiple },
                Query {
                    root: Node::All,
                    ..Query::default()
                },
            )
        }
    }

    /// Gives `FT.SPELLCHECK` the words of the dictionaries that it names.
    pub fn read_dictionaries(&mut self, words_of: &Dictionaries<'_>) -> Result<()> {
        if let Command::SpellCheck(spelling) = &mut self.command {
            spelling.read_dictionaries(words_of)
        } else {
            Ok(())
        }
    }

    /// Zero means no limit.
    pub fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    /// How many of the sorted matches `LIMIT` skips.
    pub fn offset(&self) -> usize {
        self.page.start
    }

    pub fn wants_cursor(&self) -> bool {
        matches!(&self.command, Command::Aggregate(pipeline) if pipeline.cursor().is_some())
    }

    /// Whether the merge goes through dictionaries, which may take long whatever the shards have found.
    pub fn has_dictionaries(&self) -> bool {
        matches!(&self.command, Command::SpellCheck(spelling) if spelling.has_dictionaries())
    }

    /// Whether the query searches a field that `FT.ALTER` has added, and that is not indexed for all keys yet.
    pub fn needs_unready_field(&self) -> bool {
        let ready = self.definition.ready_fields();
        let mut searches = self
            .hybrid
            .iter()
            .flat_map(|it| it.searches())
            .chain([self]);
        ready < self.definition.fields().len() && searches.any(|it| it.query.searches_from(ready))
    }

    pub(crate) fn hybrid(&self) -> Option<&Hybrid> {
        self.hybrid.as_deref()
    }

    /// Whether any step may need the documents, and not only the index.
    pub fn reads_documents(&self) -> bool {
        let is_grouped = self
            .streamed()
            .is_some_and(|pipeline| pipeline.first_grouping().is_some());
        self.ranks_by_documents() || (!is_grouped && self.projection.reads_content())
    }

    /// The memory that the request holds.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn meter<'a>(&'a self, is_late: &'a dyn Fn() -> bool) -> Meter<'a> {
        Meter::new(&self.account, is_late)
    }

    #[inline]
    pub(crate) fn streamed(&self) -> Option<&Pipeline> {
        self.streamed.as_deref()
    }

    /// Whether the rank or the group of a match is not in the index.
    pub(crate) fn ranks_by_documents(&self) -> bool {
        self.scorer == Some(Scorer::Hamming)
            || matches!(self.order.key, Some(SortKey::Field(field)) if !self.definition.has_values_of(field))
            || self
                .streamed()
                .is_some_and(|pipeline| !pipeline.content_slots().is_empty())
    }

    /// The indexed numeric field by which the matches are sorted first, and whether in descending order.
    pub(crate) fn numeric_order(&self) -> Option<(usize, bool)> {
        let order = match (self.order.key, self.streamed()) {
            (Some(SortKey::Field(field)), _) => Some((field, self.order.is_descending)),
            (_, pipeline) => {
                let (slot, is_descending) = pipeline?.first_sort_key()?;
                Some((self.projection.field_of(slot)?, is_descending))
            }
        };
        order.filter(|(field, _)| self.definition.has_numbers_of(*field))
    }

    pub(crate) fn is_ordered_by_key(&self) -> bool {
        self.order.key.is_none()
            && !self.is_ordered_by_score()
            && !self.streamed().is_some_and(Pipeline::is_sorted)
    }

    pub fn needs_statistics(&self) -> bool {
        self.scorer.is_some() || self.hybrid.is_some()
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Whether the answer is made of terms instead of documents.
    pub(crate) fn is_about_terms(&self) -> bool {
        matches!(self.command, Command::TagValues | Command::SpellCheck(_))
    }

    pub(crate) fn is_ordered_by_score(&self) -> bool {
        self.scorer.is_some()
            && self.order.key.is_none()
            && matches!(self.command, Command::Search(..))
    }

    /// The most matches that one shard can contribute.
    #[inline]
    pub(crate) fn wanted(&self) -> usize {
        if self.page.is_empty() {
            0
        } else {
            self.page.end
        }
    }

    pub(crate) fn query(&self) -> &Query {
        &self.query
    }

    pub(crate) fn keys(&self) -> Option<&[Vec<u8>]> {
        self.keys.as_deref()
    }

    pub(crate) fn scorer(&self) -> Option<Scorer> {
        self.scorer
    }

    pub(crate) fn payload(&self) -> Option<&[u8]> {
        self.payload.as_deref()
    }

    pub(crate) fn order(&self) -> Order {
        self.order
    }

    pub(crate) fn projection(&self) -> &Projection {
        &self.projection
    }
}

/// The words of a dictionary of `FT.DICTADD`.
pub type WordList = Arc<BTreeSet<Box<[u8]>>>;
/// Gives the dictionary of a name.
type Dictionaries<'a> = dyn Fn(&[u8]) -> Option<WordList> + 'a;

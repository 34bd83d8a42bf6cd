//! `FT.HYBRID`: a text search and a vector search, whose best hits are fused into one ranking and then go through a pipeline.
//!
//! Until the fusion, a hit has its text score and its distance in its [`Rank`], with NaN for a search that has not found it.

use super::options::Options;
use super::{Command, Excerpts, Hit, Layout, Order, Part, Rank, Request, SortKey};
use crate::Result;
use crate::aggregate::{Pipeline, Step};
use crate::definition::FieldKind;
use crate::index::Scorer;
use crate::limits::{MAX_RESULTS, check};
use crate::meter::Meter;
use crate::query::{Node, Proximity, Query};
use crate::row::{Origin, Projection};
use crate::value::Value;
use crate::vector::Metric;
use crate::words::{Words, integer, invalid, keyword, non_negative, quote, unknown, unsupported};
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;

/// Redis's defaults.
const DEFAULT_ROWS: usize = 10;
const DEFAULT_NEIGHBOURS: usize = 10;
const DEFAULT_WINDOW: usize = 20;
const DEFAULT_RANK_CONSTANT: f64 = 60.0;
const DEFAULT_WEIGHTS: [f64; 2] = [0.3, 0.7];

#[derive(Debug)]
pub(crate) struct Hybrid {
    /// The text search, and then the vector search. Each one's page is its window.
    searches: [Request; 2],
    fusion: Fusion,
    metric: Metric,
    /// The columns that show a score.
    columns: Vec<(usize, Score)>,
}

#[derive(Clone, Copy, Debug)]
enum Fusion {
    /// Reciprocal rank fusion, with the constant that is added to each rank.
    Ranks(f64),
    /// The weights of the two scores.
    Linear([f64; 2]),
}

#[derive(Clone, Copy, Debug)]
enum Score {
    Text,
    Vector,
    Fused,
}

/// The clauses `SEARCH`, `VSIM` and `COMBINE`.
struct Clauses<'a> {
    text: &'a [u8],
    field: &'a [u8],
    parameter: &'a [u8],
    neighbours: usize,
    radius: Option<f64>,
    /// `EF_RUNTIME` or `EPSILON`, as attributes of the query language.
    tuning: Vec<String>,
    filter: Option<&'a [u8]>,
    fusion: Fusion,
    window: usize,
    names: Vec<(&'a [u8], Score)>,
}

impl<'a> Clauses<'a> {
    fn parse(options: &mut Options<'a>, words: &mut Words<'a>) -> Result<Self> {
        let expect = |words: &mut Words<'a>, clause: &str| {
            let missing = || quote("Missing ", clause.as_bytes(), " clause");
            words
                .accept(clause)
                .then(|| words.value(clause))
                .ok_or_else(missing)?
        };
        let (text, mut names) = (expect(words, "SEARCH")?, Vec::new());
        loop {
            if words.accept("SCORER") {
                options.parse(b"SCORER", words)?;
            } else if words.accept("YIELD_SCORE_AS") {
                names.push((words.value("YIELD_SCORE_AS")?, Score::Text));
            } else {
                break;
            }
        }
        let (field, vector) = (expect(words, "VSIM")?, words.value("VSIM")?);
        let mut clauses = Self {
            text,
            field: (field.strip_prefix(b"@"))
                .ok_or(ErrorReply::text("The field of VSIM must begin with @"))?,
            parameter: (vector.strip_prefix(b"$")).ok_or(ErrorReply::text(
                "The vector of VSIM must be a parameter, such as $vector",
            ))?,
            neighbours: DEFAULT_NEIGHBOURS,
            radius: None,
            tuning: Vec::new(),
            filter: None,
            fusion: Fusion::Ranks(DEFAULT_RANK_CONSTANT),
            window: DEFAULT_WINDOW,
            names,
        };
        clauses.parse_vector_options(words)?;
        if words.accept("COMBINE") {
            clauses.parse_fusion(words)?;
        }
        Ok(clauses)
    }

    fn parse_vector_options(&mut self, words: &mut Words<'a>) -> Result<()> {
        let is_range = words.accept("RANGE");
        if is_range || words.accept("KNN") {
            let mut list = words.list("VSIM")?;
            while let Some(option) = list.next() {
                let value = list.value("VSIM")?;
                match (&*keyword(option), is_range) {
                    (b"K", false) => self.neighbours = integer(value, "K")?,
                    (b"EF_RUNTIME", false) => self
                        .tuning
                        .push(format!("$EF_RUNTIME:{}", integer(value, "EF_RUNTIME")?)),
                    (b"RADIUS", true) => self.radius = Some(non_negative(value, "RADIUS")?),
                    (b"EPSILON", true) => self
                        .tuning
                        .push(format!("$EPSILON:{}", non_negative(value, "EPSILON")?)),
                    (b"YIELD_SCORE_AS", _) => self.names.push((value, Score::Vector)),
                    _ => return Err(unknown(option)),
                }
            }
            if is_range && self.radius.is_none() {
                return Err(ErrorReply::text("Missing required argument RADIUS"));
            }
        }
        loop {
            // A second `FILTER` is a step of the pipeline.
            if self.filter.is_none() && words.accept("FILTER") {
                self.filter = Some(words.value("FILTER")?);
            } else if words.accept("YIELD_SCORE_AS") {
                (self.names).push((words.value("YIELD_SCORE_AS")?, Score::Vector));
            } else {
                return Ok(());
            }
        }
    }

    fn parse_fusion(&mut self, words: &mut Words<'a>) -> Result<()> {
        if words.accept("LINEAR") {
            self.fusion = Fusion::Linear(DEFAULT_WEIGHTS);
        } else if !words.accept("RRF") {
            return Err(invalid("COMBINE"));
        }
        let mut list = words.list("COMBINE")?;
        while let Some(option) = list.next() {
            let value = list.value("COMBINE")?;
            match (&*keyword(option), &mut self.fusion) {
                (b"CONSTANT", Fusion::Ranks(constant)) => {
                    *constant = non_negative(value, "CONSTANT")?;
                }
                (b"ALPHA", Fusion::Linear([alpha, _])) => *alpha = weight(value, "ALPHA")?,
                (b"BETA", Fusion::Linear([_, beta])) => *beta = weight(value, "BETA")?,
                (b"WINDOW", _) => self.window = integer(value, "WINDOW")?,
                (b"YIELD_SCORE_AS", _) => self.names.push((value, Score::Fused)),
                _ => return Err(unknown(option)),
            }
        }
        if words.accept("YIELD_SCORE_AS") {
            (self.names).push((words.value("YIELD_SCORE_AS")?, Score::Fused));
        }
        check("WINDOW", self.window, MAX_RESULTS)?;
        (self.window > 0)
            .then_some(())
            .ok_or_else(|| invalid("WINDOW"))
    }

    /// The vector search, as the query language has it.
    fn vector_query(&self, options: &Options<'_>) -> Result<Query> {
        let (field, parameter) = (escaped(self.field), escaped(self.parameter));
        let mut text = match self.radius {
            Some(radius) => [
                b"@",
                &*field,
                format!(":[VECTOR_RANGE {radius} $").as_bytes(),
                &parameter,
                b"]",
            ]
            .concat(),
            None => [
                format!("*=>[KNN {} @", self.neighbours).as_bytes(),
                &field,
                b" $",
                &parameter,
                b"]",
            ]
            .concat(),
        };
        if !self.tuning.is_empty() {
            text.extend(format!("=>{{{}}}", self.tuning.join(";")).bytes());
        }
        let mut query = options.query(&text)?;
        if let Some(filter) = self.filter {
            let both = vec![without_vectors(options, filter)?.root, query.root];
            query.root = Node::And(both, Proximity::default());
        }
        Ok(query)
    }

    /// The columns of the scores. As in Redis, a request without `LOAD` also gets the key and the fused score.
    fn columns(
        &self,
        options: &Options<'_>,
        steps: &[Step<'_>],
        tail: Words<'_>,
    ) -> Result<(Projection, Vec<(usize, Score)>)> {
        let mut projection = options.distances(&Query::default(), &|_| false)?;
        let loads = (steps.iter()).any(|step| matches!(step, Step::Load(_) | Step::LoadAll));
        if !loads {
            projection.add(b"__key", Origin::Key)?;
        }
        let is_named = tail
            .iter()
            .any(|word| word.windows(7).any(|part| part == b"__score"));
        let fused = (!loads || is_named).then_some((&b"__score"[..], Score::Fused));
        let mut columns = Vec::new();
        for (name, score) in fused.into_iter().chain(self.names.iter().copied()) {
            if projection.slot(name).is_some() || options.definition().field(name).is_some() {
                return Err(quote("Property `", name, "` specified more than once"));
            }
            columns.push((projection.add(name, Origin::Computed)?, score));
        }
        Ok((projection, columns))
    }
}

fn weight(word: &[u8], option: &str) -> Result<f64> {
    let number = crate::words::float(word).filter(|number| number.is_finite());
    number.ok_or_else(|| invalid(option))
}

fn escaped(name: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| {
        (byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_').then_some(b'\\')
    };
    (name.iter())
        .flat_map(|byte| escape(byte).into_iter().chain([*byte]))
        .collect()
}

fn without_vectors(options: &Options<'_>, text: &[u8]) -> Result<Query> {
    let query = Some(options.query(text)?).filter(|query| query.vectors.is_empty());
    query.ok_or(ErrorReply::text(
        "Vector expressions are not allowed in the queries of FT.HYBRID",
    ))
}

pub(super) fn parse<'a>(mut options: Options<'a>, mut words: Words<'a>) -> Result<Request> {
    options.use_modern_dialect();
    let clauses = Clauses::parse(&mut options, &mut words)?;
    let (tail, mut steps) = (words, Vec::new());
    while let Some(word) = words.next() {
        match &*keyword(word) {
            b"NOSORT" => {}
            b"WITHCURSOR" | b"ADDSCORES" => return Err(unsupported(word)),
            _ if options.parse(word, &mut words)? => {}
            _ => steps.push(Step::parse(word, &mut words)?),
        }
    }
    if options.scorer() == Scorer::Hamming {
        return Err(unsupported(b"HAMMING"));
    }
    let most_rows = options.defaults().most_rows;
    if !(steps.iter()).any(|step| matches!(step, Step::Limit(_) | Step::Sort(_, 1..))) {
        steps.push(Step::Limit(0..DEFAULT_ROWS.min(most_rows)));
    }
    let (projection, columns) = clauses.columns(&options, &steps, tail)?;
    let (projection, pipeline) =
        Pipeline::new(options.definition(), projection, &steps, most_rows)?;
    let whole = options.request(Command::Aggregate(Arc::new(pipeline)), Query::default());
    let search = |query: Query| Request {
        page: 0..clauses.window.min(query.neighbours.unwrap_or(usize::MAX)),
        account: Arc::clone(&whole.account),
        ..options.request(
            Command::Search(Layout::default(), Excerpts::default()),
            query,
        )
    };
    let text = Request {
        scorer: Some(options.scorer()),
        ..search(without_vectors(&options, clauses.text)?)
    };
    let mut vector = search(clauses.vector_query(&options)?);
    vector.order = Order {
        key: Some(SortKey::Distance(0)),
        is_descending: false,
    };
    let field = &options.definition().fields()[vector.query.vectors[0].field];
    let FieldKind::Vector(space, _) = field.kind() else {
        unreachable!("a vector clause has a vector field");
    };
    let hybrid = Hybrid {
        searches: [text, vector],
        fusion: clauses.fusion,
        metric: space.metric,
        columns,
    };
    Ok(Request {
        projection,
        hybrid: Some(Box::new(hybrid)),
        ..whole
    })
}

impl Hybrid {
    pub(crate) fn searches(&self) -> &[Request; 2] {
        &self.searches
    }

    /// Makes one part of what the two searches have found in a shard.
    pub(crate) fn unite([text, vector]: [Part; 2]) -> Part {
        let scored = text
            .hits
            .into_iter()
            .map(|hit| (hit.rank.score, f64::NAN, hit));
        let measured = (vector.hits.into_iter())
            .map(|hit| (f64::NAN, hit.rank.value.number().unwrap_or(f64::NAN), hit));
        let mut part = Part::default();
        part.hits
            .extend(scored.chain(measured).map(|(score, distance, hit)| Hit {
                rank: Rank {
                    value: Value::Missing,
                    score,
                    distance,
                },
                ..hit
            }));
        // The sort is stable, so a document's hit of the vector search follows that of the text search.
        part.hits.sort_by_key(|hit| (hit.layer, hit.id));
        part.hits.dedup_by(|later, earlier| {
            let is_same = (later.layer, later.id) == (earlier.layer, earlier.id);
            if is_same {
                earlier.rank.distance = later.rank.distance;
            }
            is_same
        });
        part
    }

    /// Keeps the hits of all shards that are in the window of either search, and sorts them by their fused score, which becomes the
    /// value of their rank. A second call changes nothing.
    pub(super) fn fuse(&self, hits: &mut Vec<Hit>, meter: &Meter<'_>) -> Result<()> {
        for hit in &mut *hits {
            hit.rank.value = Value::Missing;
        }
        for (side, search) in self.searches.iter().enumerate() {
            // A lower number is better on both sides.
            let measure = |hit: &Hit| [-hit.rank.score, hit.rank.distance][side];
            let mut order: Vec<_> = (0..hits.len())
                .filter(|at| !measure(&hits[*at]).is_nan())
                .collect();
            meter.sort(&mut order, &|a, b| {
                let (a, b) = (&hits[*a], &hits[*b]);
                (measure(a).total_cmp(&measure(b))).then_with(|| a.key.cmp(&b.key))
            })?;
            for (position, at) in order.into_iter().enumerate() {
                let rank = &mut hits[at].rank;
                if position >= search.wanted() {
                    *[&mut rank.score, &mut rank.distance][side] = f64::NAN;
                    continue;
                }
                let share = match self.fusion {
                    Fusion::Ranks(constant) => 1.0 / (constant + (position + 1) as f64),
                    Fusion::Linear(weights) => {
                        weights[side] * [rank.score, self.similarity(rank.distance)][side]
                    }
                };
                rank.value = Value::Number(rank.value.number().unwrap_or(0.0) + share);
            }
        }
        hits.retain(|hit| hit.rank.value.is_number());
        meter.sort(hits, &|a, b| {
            (a.rank.value.sort_order(&b.rank.value, true)).then_with(|| a.key.cmp(&b.key))
        })
    }

    /// The score of a distance. It is 1 for equal vectors of the length 1, and falls towards 0.
    fn similarity(&self, distance: f64) -> f64 {
        match self.metric {
            Metric::L2 => 1.0 / (1.0 + distance),
            Metric::InnerProduct | Metric::Cosine => 1.0 - distance / 2.0,
        }
    }

    /// Puts the scores of a fused hit into its row. A search that has not found it leaves its column out.
    pub(super) fn show_scores(&self, rank: &Rank, row: &mut [Value]) {
        for (slot, score) in &self.columns {
            let number = match score {
                Score::Text => Some(rank.score),
                Score::Vector => Some(self.similarity(rank.distance)),
                Score::Fused => rank.value.number(),
            };
            row[*slot] =
                (number.filter(|number| !number.is_nan())).map_or(Value::Missing, Value::Number);
        }
    }
}

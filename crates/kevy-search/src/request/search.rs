//! Parses `FT.SEARCH`.

use super::options::Options;
use super::{Command, Excerpts, Request};
use crate::Result;
use crate::definition::{Definition, FieldKind};
use crate::geo::Circle;
use crate::limits::{MAX_FIELDS, check};
use crate::query::{Bound, Interval, Node, Proximity, Query};
use crate::row::{Measure, Origin, Projection};
use crate::words::{Words, invalid, keyword, quote, unknown};
use std::ops::Range;

const DEFAULT_RESULTS: usize = 10;

/// What a reply has for each document, besides its key.
#[derive(Clone, Copy, Debug, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent options"
)]
pub(crate) struct Layout {
    pub(crate) has_score: bool,
    pub(crate) has_payload: bool,
    pub(crate) has_sort_key: bool,
    pub(crate) has_fields: bool,
}

/// The `SORTBY` of a search.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Order {
    pub(crate) key: Option<SortKey>,
    pub(crate) is_descending: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SortKey {
    Field(usize),
    /// The distance of the vector clause at this position.
    Distance(usize),
}

pub(super) fn parse<'a>(mut options: Options<'a>, mut words: Words<'a>) -> Result<Request> {
    let definition = options.definition();
    let text = words.value("FT.SEARCH")?;
    let mut layout = Layout {
        has_fields: true,
        ..Layout::default()
    };
    let (mut order, mut page) = (Order::default(), 0..DEFAULT_RESULTS);
    let (mut returned, mut sorted_by, mut filters) = (None, None, Vec::new());
    let (mut excerpts, most) = (Excerpts::default(), options.defaults().most_results);
    while let Some(word) = words.next() {
        match &*keyword(word) {
            b"NOCONTENT" => layout.has_fields = false,
            b"WITHSCORES" => layout.has_score = true,
            b"WITHPAYLOADS" => layout.has_payload = true,
            b"WITHSORTKEYS" => layout.has_sort_key = true,
            b"RETURN" => returned = Some(words.list("RETURN")?),
            b"SORTBY" => {
                (sorted_by, order.is_descending) =
                    (Some(words.value("SORTBY")?), words.is_descending());
            }
            b"LIMIT" => page = parse_limit(&mut words, most)?,
            b"HIGHLIGHT" => excerpts.parse_highlight(definition, &mut words)?,
            b"SUMMARIZE" => excerpts.parse_summarize(definition, &mut words)?,
            b"FILTER" => filters.push(numeric_filter(definition, &mut words)?),
            b"GEOFILTER" => filters.push(geo_filter(definition, &mut words)?),
            _ if options.parse(word, &mut words)? => {}
            _ => return Err(unknown(word)),
        }
    }
    let mut query = options.query(text)?;
    if !filters.is_empty() {
        filters.push(query.root);
        query.root = Node::And(filters, Proximity::default());
    }
    order.key = sorted_by
        .map(|name| sort_key(definition, &query, name))
        .transpose()?;
    layout.has_fields &= returned.is_none_or(|names| names.len() > 0);
    let mut projection = if layout.has_fields {
        project(&options, &query, returned, order)?
    } else {
        options.distances(&query, &|_| false)?
    };
    if let Some(path) = definition.payload_field() {
        projection.load_payload(path);
    }
    let mut request = Request {
        order,
        page: page.start..page.end.min(most),
        projection: projection.into(),
        ..options.request(Command::Search(layout, excerpts), query)
    };
    let is_ranking = request.query.root.is_ranking()
        || definition.has_score_field()
        || request.payload.is_some();
    if request.wanted() > 0 && (layout.has_score || (is_ranking && order.key.is_none())) {
        request.scorer = Some(options.scorer());
    }
    Ok(request)
}

fn parse_limit(words: &mut Words<'_>, most: usize) -> Result<Range<usize>> {
    let (offset, count) = (words.integer("LIMIT")?, words.integer("LIMIT")?);
    check("LIMIT", count, most)?;
    check("OFFSET", offset, most)?;
    Ok(offset..offset.saturating_add(count))
}

fn project(
    options: &Options<'_>,
    query: &Query,
    returned: Option<Words<'_>>,
    order: Order,
) -> Result<Projection> {
    let definition = options.definition();
    let mut listed = Vec::new();
    if let Some(mut words) = returned {
        while let Some(source) = words.next() {
            listed.push((source, words.alias()?.unwrap_or(source)));
            check("RETURN", listed.len(), MAX_FIELDS)?;
        }
    }
    // As in Redis, distances and the sorted field come first.
    let is_returned = |name: &[u8]| returned.is_none() || listed.contains(&(name, name));
    let mut projection = options.distances(query, &is_returned)?;
    if let Some(SortKey::Field(field)) = order.key
        && let field = &definition.fields()[field]
        && is_returned(field.name())
    {
        let origin = if returned.is_some() {
            Origin::of(definition, field.name())
        } else {
            Origin::verbatim(field.path())
        };
        projection.add(field.name(), origin)?;
    }
    if returned.is_none() {
        projection.load_all();
    }
    for (source, name) in listed {
        match clause_named(query, source) {
            Some(clause) => projection.add(name, Origin::Measure(Measure::Distance(clause)))?,
            None => projection.load(definition, source, name)?,
        };
    }
    Ok(projection)
}

fn clause_named(query: &Query, name: &[u8]) -> Option<usize> {
    query
        .vectors
        .iter()
        .position(|clause| clause.name.as_deref() == Some(name))
}

fn sort_key(definition: &Definition, query: &Query, name: &[u8]) -> Result<SortKey> {
    let field = || {
        definition
            .field(name)
            .map(|(position, _)| SortKey::Field(position))
    };
    clause_named(query, name)
        .map(SortKey::Distance)
        .or_else(field)
        .ok_or_else(|| quote("Property `", name, "` not loaded nor in schema"))
}

fn numeric_filter(definition: &Definition, words: &mut Words<'_>) -> Result<Node> {
    let field = filtered_field(definition, words.value("FILTER")?, &FieldKind::Numeric)?;
    let mut bound = || Bound::parse(words.value("FILTER")?).ok_or_else(|| invalid("FILTER"));
    Ok(Node::Numeric(
        field,
        Interval {
            low: bound()?,
            high: bound()?,
        },
    ))
}

fn geo_filter(definition: &Definition, words: &mut Words<'_>) -> Result<Node> {
    let mut next = || words.value("GEOFILTER");
    let field = filtered_field(definition, next()?, &FieldKind::Geo)?;
    Ok(Node::Geo(
        field,
        Circle::parse([next()?, next()?, next()?, next()?])?,
    ))
}

fn filtered_field(definition: &Definition, name: &[u8], kind: &FieldKind) -> Result<usize> {
    match definition.field(name) {
        Some((position, field)) if field.kind() == kind => Ok(position),
        _ => Err(quote(
            "Field '",
            name,
            &format!("' is not a {} field", kind.name()),
        )),
    }
}

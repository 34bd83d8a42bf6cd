//! The reply of `FT.INFO`.

use super::field::FLAGS;
use super::{Definition, Field, FieldKind, KEY_TYPES, SWITCHES};
use crate::text::Language;
use crate::vector::{Element, Metric};
use crate::words::name_of;
use kevy_proto::resp::{Encoder, RespVersion};

/// The counters that `FT.INFO` reports, for one shard or summed over all.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub(crate) documents: usize,
    /// The documents that were ever added.
    pub(crate) insertions: usize,
    /// A term counts once for each field and shard that has it.
    pub(crate) terms: usize,
    /// The pairs of a term and a document.
    pub(crate) records: usize,
    pub(crate) positions: usize,
    pub(crate) position_bytes: usize,
    pub(crate) inverted_bytes: usize,
    pub(crate) vector_bytes: usize,
    pub(crate) document_bytes: usize,
    pub(crate) key_bytes: usize,
    pub(crate) value_bytes: usize,
    pub(crate) failures: usize,
    /// Why a document last failed to be indexed, and its key.
    pub(crate) last_failure: Option<(&'static str, Vec<u8>)>,
}

impl Summary {
    pub fn add(&mut self, other: &Self) {
        self.documents += other.documents;
        self.insertions += other.insertions;
        self.terms += other.terms;
        self.records += other.records;
        self.positions += other.positions;
        self.position_bytes += other.position_bytes;
        self.inverted_bytes += other.inverted_bytes;
        self.vector_bytes += other.vector_bytes;
        self.document_bytes += other.document_bytes;
        self.key_bytes += other.key_bytes;
        self.value_bytes += other.value_bytes;
        self.failures += other.failures;
        if other.last_failure.is_some() {
            self.last_failure.clone_from(&other.last_failure);
        }
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.position_bytes
            + self.inverted_bytes
            + self.vector_bytes
            + self.document_bytes
            + self.key_bytes
            + self.value_bytes
    }
}

enum Item<'a> {
    Name(&'static str),
    Text(&'a [u8]),
    Byte(Option<u8>),
    Count(usize),
    Double(f64),
    List(Vec<Self>),
    Map(Vec<(&'static str, Self)>),
}

use Item::{Byte, Count, Double, List, Map, Name, Text};

impl Item<'_> {
    fn write(&self, out: &mut Encoder<'_>) {
        match self {
            Name(name) => out.simple(name),
            Text(text) => out.bulk(text),
            Byte(byte) => out.bulk(byte.as_slice()),
            Count(count) => out.length(*count),
            Double(number) => out.double(*number),
            List(items) => {
                out.array(items.len());
                items.iter().for_each(|item| item.write(out));
            }
            Map(pairs) => {
                out.map(pairs.len());
                for (name, item) in pairs {
                    out.simple(name);
                    item.write(out);
                }
            }
        }
    }
}

impl Definition {
    /// Replies to `FT.INFO`. While the index is being built, `progress` is the share that is done.
    pub fn write_info(&self, summary: &Summary, progress: Option<f64>, out: &mut Encoder<'_>) {
        let megabytes = |bytes: usize| Double(bytes as f64 / f64::from(1 << 20));
        let ratio = |sum: usize, count: usize| Double(sum as f64 / count.max(1) as f64);
        let switches = SWITCHES.iter().filter(|(_, switch)| self.has(*switch));
        let attributes = self
            .fields
            .iter()
            .map(|field| describe_field(field, out.version()));
        let (reason, key) = summary
            .last_failure
            .as_ref()
            .map_or(("N/A", &b"N/A"[..]), |(reason, key)| (reason, key));
        let errors = vec![
            ("indexing failures", Count(summary.failures)),
            ("last indexing error", Name(reason)),
            ("last indexing error key", Text(key)),
        ];
        let mut pairs = vec![
            ("index_name", Text(&self.name)),
            (
                "index_options",
                List(switches.map(|(name, _)| Name(name)).collect()),
            ),
            ("index_definition", self.describe_keys()),
            ("attributes", List(attributes.collect())),
            ("num_docs", Count(summary.documents)),
            ("max_doc_id", Count(summary.insertions)),
            ("num_terms", Count(summary.terms)),
            ("num_records", Count(summary.records)),
            ("inverted_sz_mb", megabytes(summary.inverted_bytes)),
            ("vector_index_sz_mb", megabytes(summary.vector_bytes)),
            ("offset_vectors_sz_mb", megabytes(summary.position_bytes)),
            ("doc_table_size_mb", megabytes(summary.document_bytes)),
            ("sortable_values_size_mb", megabytes(summary.value_bytes)),
            ("key_table_size_mb", megabytes(summary.key_bytes)),
            ("total_index_memory_sz_mb", megabytes(summary.total_bytes())),
            (
                "records_per_doc_avg",
                ratio(summary.records, summary.documents),
            ),
            (
                "bytes_per_record_avg",
                ratio(summary.inverted_bytes, summary.records),
            ),
            (
                "offsets_per_term_avg",
                ratio(summary.positions, summary.records),
            ),
            (
                "offset_bits_per_record_avg",
                ratio(8 * summary.position_bytes, summary.positions),
            ),
            ("hash_indexing_failures", Count(summary.failures)),
            ("indexing", Count(usize::from(progress.is_some()))),
            ("percent_indexed", Double(progress.unwrap_or(1.0))),
            ("Index Errors", Map(errors)),
        ];
        if let Some(words) = &self.stop_words {
            pairs.push((
                "stopwords_list",
                List(words.iter().map(|word| Text(word)).collect()),
            ));
        }
        Map(pairs).write(out);
    }

    fn describe_keys(&self) -> Item<'_> {
        let has_language = self.language != Language::default();
        let pairs = [
            ("key_type", Some(Name(name_of(KEY_TYPES, &self.key_type)))),
            (
                "prefixes",
                Some(List(
                    self.prefixes.iter().map(|prefix| Text(prefix)).collect(),
                )),
            ),
            ("filter", self.filter_text.as_deref().map(Text)),
            (
                "default_language",
                has_language.then(|| Name(self.language.name())),
            ),
            ("language_field", self.language_field.as_deref().map(Text)),
            ("default_score", Some(Double(self.score))),
            ("score_field", self.score_field.as_deref().map(Text)),
            ("payload_field", self.payload_field.as_deref().map(Text)),
        ];
        Map(pairs
            .into_iter()
            .filter_map(|(name, item)| Some((name, item?)))
            .collect())
    }
}

fn describe_field(field: &Field, version: RespVersion) -> Item<'_> {
    let mut pairs = vec![
        ("identifier", Text(field.path())),
        ("attribute", Text(field.name())),
        ("type", Name(field.kind().name())),
    ];
    match field.kind() {
        FieldKind::Text => pairs.push(("WEIGHT", Double(field.weight()))),
        FieldKind::Tag => pairs.push(("SEPARATOR", Byte(field.separator()))),
        FieldKind::Shape => pairs.push(("coord_system", Name("FLAT"))),
        FieldKind::Numeric | FieldKind::Geo => {}
        FieldKind::Vector(space, graph) => {
            pairs.extend([
                (
                    "algorithm",
                    Name(if graph.is_some() { "HNSW" } else { "FLAT" }),
                ),
                ("data_type", Name(name_of(Element::NAMES, &space.element))),
                ("dim", Count(space.dimensions)),
                (
                    "distance_metric",
                    Name(name_of(Metric::NAMES, &space.metric)),
                ),
            ]);
            if let Some(graph) = graph {
                pairs.extend([
                    ("M", Count(graph.degree)),
                    ("ef_construction", Count(graph.ef_construction)),
                ]);
            }
        }
    }
    let flags = FLAGS
        .iter()
        .filter(|(_, flag)| field.has(*flag))
        .map(|(name, _)| Name(name));
    if version == RespVersion::V3 {
        pairs.push(("flags", List(flags.collect())));
        return Map(pairs);
    }
    List(
        pairs
            .into_iter()
            .flat_map(|(name, item)| [Name(name), item])
            .chain(flags)
            .collect(),
    )
}

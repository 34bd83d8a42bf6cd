//! What `FT.CREATE`, `FT.ALTER` and `FT.SYNUPDATE` define.

mod field;
mod info;

pub(crate) use field::{Field, FieldKind, Flag};
pub use info::Summary;

use crate::Result;
use crate::aggregate::Expression;
use crate::content::Content;
use crate::limits::{MAX_DEFINITION_BYTES, MAX_FIELDS, Meter, check};
use crate::row::Projection;
use crate::text::{Language, fold, is_default_stop_word};
use crate::words::{Words, invalid, keyword, named, non_negative, quote, unknown, unsupported};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer};
use std::collections::{BTreeMap, BTreeSet};

pub const INDEX_EXISTS: ErrorReply = ErrorReply::text("Index already exists");

pub fn unknown_index(name: &[u8]) -> ErrorReply {
    quote("", name, ": no such index")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyType {
    #[default]
    Hash,
    Json,
}

const KEY_TYPES: &[(&str, KeyType)] = &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)];

/// An option of `FT.CREATE` that has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    NoFrequencies,
    NoFields,
    NoOffsets,
    NoHighlights,
    MaxTextFields,
}

const SWITCHES: &[(&str, Switch)] = &[
    ("NOFREQS", Switch::NoFrequencies),
    ("NOFIELDS", Switch::NoFields),
    ("NOOFFSETS", Switch::NoOffsets),
    ("NOHL", Switch::NoHighlights),
    ("MAXTEXTFIELDS", Switch::MaxTextFields),
];

/// Which keys an index covers, and its schema.
#[derive(Clone, Debug, Default)]
pub struct Definition {
    name: Vec<u8>,
    /// The arguments before and after `SCHEMA` as they were given, without synonyms.
    option_words: Vec<Vec<u8>>,
    schema_words: Vec<Vec<u8>>,
    /// The words of each group of synonyms.
    synonyms: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    key_type: KeyType,
    prefixes: Vec<Vec<u8>>,
    filter_text: Option<Vec<u8>>,
    filter: Option<(Projection, Expression)>,
    language: Language,
    language_field: Option<Vec<u8>>,
    score: f64,
    score_field: Option<Vec<u8>>,
    payload_field: Option<Vec<u8>>,
    stop_words: Option<BTreeSet<Vec<u8>>>,
    switches: Vec<Switch>,
    fields: Vec<Field>,
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.to_command()
            .args()
            .iter()
            .eq(other.to_command().args().iter())
    }
}

impl Eq for Definition {}

impl Definition {
    /// Parses `FT.CREATE`. It also accepts `SYNONYMS group count word...`, so that one command can carry any definition.
    pub fn parse(args: Args<'_>) -> Result<Self> {
        check_size(args)?;
        let mut words = Words::new(args, 1);
        let mut definition = Self {
            name: words.value("FT.CREATE")?.to_vec(),
            score: 1.0,
            ..Self::default()
        };
        while !words.accept("SCHEMA") {
            if words.accept("SYNONYMS") {
                definition.add_synonyms(words.value("SYNONYMS")?, words.list("SYNONYMS")?);
                continue;
            }
            let before = words;
            definition.parse_option(&mut words)?;
            definition.option_words.extend(
                before
                    .iter()
                    .take(before.len() - words.len())
                    .map(<[u8]>::to_vec),
            );
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition.add_fields(words)?;
        if let Some(text) = &definition.filter_text {
            let mut projection = Projection::default();
            let expression =
                Expression::parse(text, &mut |name| projection.load(&definition, name, name))?;
            definition.filter = Some((projection, expression));
        }
        Ok(definition)
    }

    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<()> {
        let word = words.next().ok_or(ErrorReply::text("No schema found"))?;
        match &*keyword(word) {
            b"ON" => {
                self.key_type =
                    named(KEY_TYPES, words.value("ON")?).ok_or_else(|| invalid("ON"))?;
            }
            b"PREFIX" => self.prefixes = words.list("PREFIX")?.iter().map(<[u8]>::to_vec).collect(),
            b"FILTER" => self.filter_text = Some(words.value("FILTER")?.to_vec()),
            b"LANGUAGE" => {
                let name = words.value("LANGUAGE")?;
                self.language =
                    Language::named(name).ok_or_else(|| quote("Invalid language `", name, "`"))?;
            }
            b"LANGUAGE_FIELD" => {
                self.language_field = Some(words.value("LANGUAGE_FIELD")?.to_vec());
            }
            b"SCORE" => self.score = non_negative(words.value("SCORE")?, "SCORE")?,
            b"SCORE_FIELD" => self.score_field = Some(words.value("SCORE_FIELD")?.to_vec()),
            b"PAYLOAD_FIELD" => self.payload_field = Some(words.value("PAYLOAD_FIELD")?.to_vec()),
            b"STOPWORDS" => {
                self.stop_words = Some(
                    words
                        .list("STOPWORDS")?
                        .iter()
                        .map(|word| fold(word).into())
                        .collect(),
                );
            }
            // `SKIPINITIALSCAN` would make results change with each restart or full sync, which index all keys.
            b"SKIPINITIALSCAN" | b"TEMPORARY" | b"INDEXALL" => return Err(unsupported(word)),
            _ => self
                .switches
                .push(named(SWITCHES, word).ok_or_else(|| unknown(word))?),
        }
        Ok(())
    }

    fn add_fields(&mut self, mut words: Words<'_>) -> Result<()> {
        if words.len() == 0 {
            return Err(ErrorReply::text("Fields arguments are missing"));
        }
        self.schema_words.extend(words.iter().map(<[u8]>::to_vec));
        while let Some(path) = words.next() {
            let field = Field::parse(path, &mut words, self.key_type)?;
            if self.field(field.name()).is_some() {
                return Err(quote("Duplicate field in schema - ", field.name(), ""));
            }
            self.fields.push(field);
            check("Number of fields", self.fields.len(), MAX_FIELDS)?;
        }
        Ok(())
    }

    fn add_synonyms(&mut self, group: &[u8], words: Words<'_>) {
        self.synonyms
            .entry(group.to_vec())
            .or_default()
            .extend(words.iter().map(|word| fold(word).into()));
    }

    /// The definition after `FT.ALTER`.
    pub fn altered(&self, args: Args<'_>) -> Result<Self> {
        check_size(args)?;
        let mut words = Words::new(args, 2);
        if words.accept("SKIPINITIALSCAN") {
            return Err(unsupported(b"SKIPINITIALSCAN"));
        }
        if !(words.accept("SCHEMA") && words.accept("ADD")) {
            return Err(ErrorReply::text("ALTER must be followed by SCHEMA ADD"));
        }
        let mut altered = self.clone();
        altered.add_fields(words)?;
        // The definition is stored as one command, in which a field named `SORTABLE` would read as an option.
        let stored = Self::parse(altered.to_command().args())?;
        if stored.fields != altered.fields {
            return Err(ErrorReply::text(
                "A field cannot be named like an option of the field before it",
            ));
        }
        Ok(stored)
    }

    /// The definition after `FT.SYNUPDATE`.
    pub fn with_synonyms(&self, args: Args<'_>) -> Result<Self> {
        check_size(args)?;
        let mut words = Words::new(args, 2);
        let group = words.value("FT.SYNUPDATE")?;
        // Synonyms are expanded in queries, so no keys are scanned with or without this option.
        words.accept("SKIPINITIALSCAN");
        let mut updated = self.clone();
        updated.add_synonyms(group, words);
        check_size(updated.to_command().args())?;
        Ok(updated)
    }

    /// Replies to `FT.SYNDUMP`.
    pub fn write_synonyms(&self, out: &mut Encoder<'_>) {
        let mut groups_by_word = BTreeMap::<_, Vec<_>>::new();
        for (group, words) in &self.synonyms {
            words
                .iter()
                .for_each(|word| groups_by_word.entry(word).or_default().push(group));
        }
        out.map(groups_by_word.len());
        for (word, groups) in groups_by_word {
            out.bulk(word);
            out.array(groups.len());
            groups.iter().for_each(|group| out.bulk(group));
        }
    }

    /// The `FT.CREATE` that parses to this definition.
    pub fn to_command(&self) -> RequestBuffer {
        let mut command = RequestBuffer::from_slices([b"FT.CREATE", &self.name[..]]);
        self.option_words.iter().for_each(|word| command.push(word));
        for (group, words) in &self.synonyms {
            command.push(b"SYNONYMS");
            command.push(group);
            command.push(words.len().to_string().as_bytes());
            words.iter().for_each(|word| command.push(word));
        }
        command.push(b"SCHEMA");
        self.schema_words.iter().for_each(|word| command.push(word));
        command
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// The prefixes of the indexed keys. An index over all keys has one empty prefix.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether a field has an HNSW graph.
    pub fn has_graphs(&self) -> bool {
        self.fields
            .iter()
            .any(|field| matches!(field.kind(), FieldKind::Vector(_, Some(_))))
    }

    /// Whether a key has the right prefix and type, and passes the filter.
    pub(crate) fn admits(&self, key: &[u8], content: Content<'_>) -> bool {
        let passes = |(projection, expression): &(Projection, Expression)| {
            let meter = Meter::without_timeout();
            let mut row = projection.row(key, &|_| None);
            projection.read(content, &mut row, &meter).is_ok()
                && expression
                    .evaluate(&row.values, &meter)
                    .is_ok_and(|value| value.is_true())
        };
        matches!(content, Content::Json(_)) == (self.key_type == KeyType::Json)
            && self.covers(key)
            && self.filter.as_ref().is_none_or(passes)
    }

    pub(crate) fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// The field that queries call `name`, with its position in the schema.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields
            .iter()
            .enumerate()
            .find(|(_, field)| field.name() == name)
    }

    /// The positions of the searchable text fields.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = usize> {
        let is_searchable =
            |field: &Field| *field.kind() == FieldKind::Text && !field.has(Flag::NoIndex);
        (0..self.fields.len()).filter(move |position| is_searchable(&self.fields[*position]))
    }

    pub(crate) fn has(&self, switch: Switch) -> bool {
        self.switches.contains(&switch)
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words
            .as_ref()
            .map_or_else(|| is_default_stop_word(word), |words| words.contains(word))
    }

    pub(crate) fn synonyms_of(&self, word: &[u8]) -> impl Iterator<Item = &Vec<u8>> {
        self.synonyms
            .values()
            .filter(move |group| group.contains(word))
            .flatten()
    }

    pub(crate) fn language(&self) -> Language {
        self.language
    }

    pub(crate) fn language_of(&self, content: Content<'_>) -> Language {
        let own = |path: &Vec<u8>| Language::named(&content.value(path, false).ok()?.text()?);
        self.language_field
            .as_ref()
            .and_then(own)
            .unwrap_or(self.language)
    }

    pub(crate) fn score_of(&self, content: Content<'_>) -> f64 {
        let own = |path: &Vec<u8>| content.value(path, false).ok()?.number();
        self.score_field
            .as_ref()
            .and_then(own)
            .unwrap_or(self.score)
    }

    pub(crate) fn has_score_field(&self) -> bool {
        self.score_field.is_some()
    }

    pub(crate) fn payload_field(&self) -> Option<&[u8]> {
        self.payload_field.as_deref()
    }
}

fn check_size(args: Args<'_>) -> Result<()> {
    let bytes = args.iter().skip(1).map(|word| word.len() + 1).sum();
    check(
        "Size of the definition in bytes",
        bytes,
        MAX_DEFINITION_BYTES,
    )
}

//! What `FT.CREATE` and `FT.ALTER` define.

mod field;
mod info;
mod synonyms;

pub(crate) use field::{Field, FieldKind, Flag};
pub use info::Summary;
pub use synonyms::Synonyms;

use crate::Result;
use crate::aggregate::Expression;
use crate::content::Content;
use crate::limits::{MAX_DEFINITION_BYTES, MAX_FIELDS, check};
use crate::meter::Meter;
use crate::row::Projection;
use crate::text::{Language, fold, is_default_stop_word};
use crate::words::{Words, invalid, keyword, named, non_negative, quote, unknown, unsupported};
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_128_with_seed;

pub const INDEX_EXISTS: ErrorReply = ErrorReply::text("Index already exists");

/// The expression of `FILTER` may take this much memory for a document, plus `FILTER_BYTES_PER_BYTE` for each byte of its operands.
const FILTER_BYTES: usize = 64 << 20;
const FILTER_BYTES_PER_BYTE: usize = 16;
/// About how much memory a definition takes for each of its words, beside twice their text.
const BYTES_PER_WORD: usize = 64;

pub fn unknown_index(name: &[u8]) -> ErrorReply {
    quote("", name, kevy_proto::resp::NO_SUCH_INDEX)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum KeyType {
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
    /// A hash of those words, and their size.
    digest: u128,
    text_bytes: usize,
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
    /// How many of the first fields are indexed for all keys. `FT.ALTER` has added the others, and their build is not finished.
    ready_fields: usize,
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Definition {}

impl Definition {
    /// Parses `FT.CREATE`. It also accepts `SYNONYMS group count word...`, so that one command can carry any definition.
    ///
    /// The size is not limited here, since what is stored must load. A client's request must pass [`Definition::check_size`].
    pub fn parse(args: Args<'_>) -> Result<(Self, Synonyms)> {
        Self::parse_creation(args, &mut false)
    }

    /// Like [`Definition::parse`], but also tells whether the request has `SKIPINITIALSCAN`, which is no part of the definition.
    pub fn parse_creation(args: Args<'_>, skips_scan: &mut bool) -> Result<(Self, Synonyms)> {
        let (mut words, mut synonyms) = (Words::new(args, 1), Synonyms::default());
        let mut definition = Self {
            name: words.value("FT.CREATE")?.to_vec(),
            score: 1.0,
            ..Self::default()
        };
        while !words.accept("SCHEMA") {
            if words.accept("SYNONYMS") {
                synonyms.add(words.value("SYNONYMS")?, words.list("SYNONYMS")?);
                continue;
            }
            if words.accept("SKIPINITIALSCAN") {
                *skips_scan = true;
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
            // No field is ready yet, so the filter reads its values from the document.
            let mut projection = Projection::default();
            let expression =
                Expression::parse(text, &mut |name| projection.load(&definition, name, name))?;
            definition.filter = Some((projection, expression));
        }
        definition.ready_fields = definition.fields.len();
        let command = definition.to_command(&Synonyms::default());
        for word in command.args().skip(1).iter() {
            definition.digest = digest(definition.digest, word);
            definition.text_bytes += word.len() + 1;
        }
        Ok((definition, synonyms))
    }

    /// Fails if a command is too long to be part of a definition. This comes first, so that no time is spent on parsing it.
    pub fn check_request(args: Args<'_>) -> Result<()> {
        check_size(args.iter().skip(1).map(|word| word.len() + 1).sum())
    }

    /// Fails if the stored form is too large, with `synonym_bytes` as [`Synonyms::text_bytes`] gives them.
    pub fn check_size(&self, synonym_bytes: usize) -> Result<()> {
        check_size(self.text_bytes + synonym_bytes)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>()
            + 2 * self.text_bytes
            + BYTES_PER_WORD * (self.option_words.len() + self.schema_words.len())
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
            b"TEMPORARY" | b"INDEXALL" => return Err(unsupported(word)),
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

    /// The definition after `FT.ALTER`. The new fields are not ready.
    pub fn altered(&self, args: Args<'_>) -> Result<Self> {
        let mut words = Words::new(args, 2);
        words.accept("SKIPINITIALSCAN");
        if !(words.accept("SCHEMA") && words.accept("ADD")) {
            return Err(ErrorReply::text("ALTER must be followed by SCHEMA ADD"));
        }
        let mut altered = self.clone();
        altered.add_fields(words)?;
        // The definition is stored as one command, in which a field named `SORTABLE` would read as an option.
        let (mut stored, _) = Self::parse(altered.to_command(&Synonyms::default()).args())?;
        if stored.fields != altered.fields {
            return Err(ErrorReply::text(
                "A field cannot be named like an option of the field before it",
            ));
        }
        stored.ready_fields = self.ready_fields;
        Ok(stored)
    }

    /// The definition with all fields ready, unless they are already.
    pub fn completed(&self) -> Option<Self> {
        (self.ready_fields < self.fields.len()).then(|| Self {
            ready_fields: self.fields.len(),
            ..self.clone()
        })
    }

    pub fn ready_fields(&self) -> usize {
        self.ready_fields
    }

    /// The `FT.CREATE` that parses to this definition and these synonyms.
    pub fn to_command(&self, synonyms: &Synonyms) -> RequestBuffer {
        let mut command = RequestBuffer::from_slices([b"FT.CREATE", &self.name[..]]);
        self.option_words.iter().for_each(|word| command.push(word));
        synonyms.push_options(&mut command);
        command.push(b"SCHEMA");
        self.schema_words.iter().for_each(|word| command.push(word));
        command
    }

    /// The commands that turn the index of the first `FT.CREATE` into that of the second, if that only adds fields and synonyms.
    pub fn additions(old: Args<'_>, new: Args<'_>) -> Option<Vec<RequestBuffer>> {
        let ((old, old_synonyms), (new, new_synonyms)) =
            (Self::parse(old).ok()?, Self::parse(new).ok()?);
        let added = new.schema_words.strip_prefix(&old.schema_words[..])?;
        if old.option_words != new.option_words || !new.fields.starts_with(&old.fields) {
            return None;
        }
        let mut commands = old_synonyms.additions(&new_synonyms, &new.name)?;
        if !added.is_empty() {
            let head = [b"FT.ALTER", &new.name[..], b"SCHEMA", b"ADD"].into_iter();
            let alter = RequestBuffer::from_slices(head.chain(added.iter().map(Vec::as_slice)));
            old.altered(alter.args())
                .ok()
                .filter(|altered| *altered == new)?;
            commands.push(alter);
        }
        Some(commands)
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub(crate) fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// The prefixes of the indexed keys. An index over all keys has one empty prefix.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether a field has an HNSW graph.
    pub fn has_graphs(&self) -> bool {
        self.fields
            .iter()
            .any(|field| matches!(field.kind(), FieldKind::Vector(_, Some(_))))
    }

    /// Whether a key has the right prefix and type, and passes the filter.
    pub(crate) fn admits(&self, key: &[u8], content: Content<'_>, meter: &Meter<'_>) -> bool {
        let passes = |(projection, expression): &(Projection, Expression)| {
            let Ok(row) = projection.row_from_content((key, &[]), content, meter) else {
                return false;
            };
            meter.set_limit(FILTER_BYTES + FILTER_BYTES_PER_BYTE * row.heap_bytes());
            let value = expression.evaluate(&row.values, meter);
            meter.set_limit(usize::MAX);
            value.is_ok_and(|value| value.is_true())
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

    /// Whether the index has the values of the field at `position`, so that they need not be read from the documents.
    pub(crate) fn has_values_of(&self, position: usize) -> bool {
        position < self.ready_fields && self.fields[position].keeps_values()
    }

    /// Whether the index has the numbers of the field at `position` in sorted order.
    pub(crate) fn has_numbers_of(&self, position: usize) -> bool {
        let field = &self.fields[position];
        position < self.ready_fields && field.is_numeric() && !field.has(Flag::NoIndex)
    }

    /// The positions of the searchable text fields that are indexed for all keys.
    pub(crate) fn text_fields(&self) -> impl Iterator<Item = usize> {
        (self.all_text_fields()).take_while(|position| *position < self.ready_fields)
    }

    /// The positions of the searchable text fields, ready or not.
    pub(crate) fn all_text_fields(&self) -> impl Iterator<Item = usize> {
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

    pub(crate) fn language(&self) -> Language {
        self.language
    }

    pub(crate) fn language_of(&self, content: Content<'_>, meter: &Meter<'_>) -> Language {
        let own =
            |path: &Vec<u8>| Language::named(&content.value(path, false, meter).ok()?.text()?);
        self.language_field
            .as_ref()
            .and_then(own)
            .unwrap_or(self.language)
    }

    pub(crate) fn score_of(&self, content: Content<'_>, meter: &Meter<'_>) -> f64 {
        let own = |path: &Vec<u8>| content.value(path, false, meter).ok()?.number();
        self.score_field
            .as_ref()
            .and_then(own)
            .unwrap_or(self.score)
    }

    /// The score of all documents, unless each has its own.
    pub(crate) fn common_score(&self) -> Option<f64> {
        self.score_field.is_none().then_some(self.score)
    }

    pub(crate) fn has_score_field(&self) -> bool {
        self.score_field.is_some()
    }

    pub(crate) fn payload_field(&self) -> Option<&[u8]> {
        self.payload_field.as_deref()
    }
}

fn check_size(bytes: usize) -> Result<()> {
    check(
        "Size of the definition in bytes",
        bytes,
        MAX_DEFINITION_BYTES,
    )
}

/// Extends a hash of words by one.
pub(crate) fn digest(before: u128, word: &[u8]) -> u128 {
    before.rotate_left(1) ^ xxh3_128_with_seed(word, before as u64)
}

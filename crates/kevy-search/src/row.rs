//! Result rows. A *property* is a named column of the results, and a [`Projection`] lists the properties and their sources.

use crate::Result;
use crate::content::Content;
use crate::definition::{Definition, KeyType};
use crate::limits::{MAX_FIELDS, check};
use crate::meter::Meter;
use crate::value::Value;
use kevy_proto::resp::Encoder;
use std::sync::Arc;

/// The memory of one of a row's `others`, without its name and its text.
const OTHER_FIELD_BYTES: usize = 96;

/// What an index knows of one document that matches a query.
pub(crate) trait Known {
    fn key(&self) -> &Arc<[u8]>;
    fn measure(&self, which: Measure) -> Option<f64>;
    /// The value of a field for which [`Definition::has_values_of`] holds.
    fn value(&self, field: usize) -> Value;
}

#[derive(Debug, Default)]
pub(crate) struct Row {
    /// A value for each *slot*, which is the position of a property in its [`Projection`].
    pub(crate) values: Vec<Value>,
    /// The fields that the request does not name, if it loads the whole document.
    others: Vec<(Box<[u8]>, Value)>,
}

impl Row {
    pub(crate) const EMPTY: &Self = &Self {
        values: Vec::new(),
        others: Vec::new(),
    };

    pub(crate) fn new(values: Vec<Value>) -> Self {
        Self {
            values,
            others: Vec::new(),
        }
    }

    /// Writes the fields of a whole document as a flat array, also in RESP3.
    pub(crate) fn write_as_list(&self, out: &mut Encoder<'_>) {
        out.array(2 * self.others.len());
        self.write_others(out);
    }

    fn write_others(&self, out: &mut Encoder<'_>) {
        for (name, value) in &self.others {
            out.bulk(name);
            value.write(out);
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let others = self
            .others
            .iter()
            .map(|(name, value)| size_of::<Box<[u8]>>() + name.len() + value.memory_bytes());
        self.values
            .iter()
            .map(Value::memory_bytes)
            .chain(others)
            .sum()
    }
}

/// A number that the search has computed for a document.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Measure {
    Score,
    /// The distance that the `KNN` or `VECTOR_RANGE` clause at this position of `Query::vectors` has computed.
    Distance(usize),
}

#[derive(Clone, Debug)]
pub(crate) enum Origin {
    Key,
    Measure(Measure),
    Stored {
        path: Vec<u8>,
        is_numeric: bool,
        is_folded: bool,
        /// The position of the field in the schema, if the index has its values.
        field: Option<usize>,
    },
    /// `APPLY` or `GROUPBY` sets the value.
    Computed,
}

impl Origin {
    /// Resolves a name in `LOAD` or `RETURN`: to a field of the schema, to `__key`, or else to any hash field or JSONPath.
    pub(crate) fn of(definition: &Definition, source: &[u8]) -> Self {
        match definition.field(source) {
            Some((position, field)) => Self::Stored {
                path: field.path().to_vec(),
                is_numeric: field.is_numeric(),
                is_folded: false,
                field: definition.has_values_of(position).then_some(position),
            },
            None if source == b"__key" => Self::Key,
            None => Self::verbatim(source),
        }
    }

    pub(crate) fn verbatim(path: &[u8]) -> Self {
        Self::Stored {
            path: path.to_vec(),
            is_numeric: false,
            is_folded: false,
            field: None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Projection {
    properties: Vec<(Vec<u8>, Origin)>,
    loads_all: bool,
    /// From dialect 3 on, a JSONPath gives the array of all its matches.
    lists_matches: bool,
    /// The position of the `PAYLOAD_FIELD` in `properties`. A reply does not list it among the fields.
    payload: Option<usize>,
}

impl Projection {
    pub(crate) fn new(dialect: u8, key_type: KeyType) -> Self {
        Self {
            lists_matches: dialect >= 3 && key_type == KeyType::Json,
            ..Self::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.properties.len()
    }

    /// The bytes of the names, which a reply repeats for each row.
    pub(crate) fn name_bytes(&self) -> usize {
        self.properties.iter().map(|(name, _)| name.len()).sum()
    }

    pub(crate) fn slot(&self, name: &[u8]) -> Option<usize> {
        self.properties.iter().position(|(other, _)| other == name)
    }

    /// Adds a result column unless there is one of that name, and returns its position in a row.
    pub(crate) fn add(&mut self, name: &[u8], origin: Origin) -> Result<usize> {
        if let Some(slot) = self.slot(name) {
            return Ok(slot);
        }
        self.properties.push((name.to_vec(), origin));
        check("Number of properties", self.len(), MAX_FIELDS)?;
        Ok(self.len() - 1)
    }

    pub(crate) fn load(
        &mut self,
        definition: &Definition,
        source: &[u8],
        name: &[u8],
    ) -> Result<usize> {
        self.add(name, Origin::of(definition, source))
    }

    pub(crate) fn load_all(&mut self) {
        self.loads_all = true;
    }

    pub(crate) fn loads_all(&self) -> bool {
        self.loads_all
    }

    pub(crate) fn load_payload(&mut self, path: &[u8]) {
        self.payload = Some(self.len());
        self.properties
            .push((path.to_vec(), Origin::verbatim(path)));
    }

    pub(crate) fn payload<'r>(&self, row: &'r Row) -> &'r Value {
        self.payload.map_or(&Value::Null, |slot| &row.values[slot])
    }

    /// The position in the schema of the field whose values the index has for `slot`.
    pub(crate) fn field_of(&self, slot: usize) -> Option<usize> {
        match self.properties[slot].1 {
            Origin::Stored { field, .. } => field,
            Origin::Key | Origin::Measure(_) | Origin::Computed => None,
        }
    }

    /// Whether the value of `slot` is only in the document.
    pub(crate) fn needs_content(&self, slot: usize) -> bool {
        matches!(self.properties[slot].1, Origin::Stored { field: None, .. })
    }

    pub(crate) fn reads_content(&self) -> bool {
        self.loads_all || (0..self.len()).any(|slot| self.needs_content(slot))
    }

    /// The value of `slot` as far as the index knows it.
    #[inline]
    pub(crate) fn known(&self, slot: usize, document: &impl Known) -> Value {
        match &self.properties[slot].1 {
            Origin::Key => Value::Text(Arc::clone(document.key())),
            Origin::Measure(which) => {
                (document.measure(*which)).map_or(Value::Missing, Value::Number)
            }
            Origin::Stored {
                field: Some(field),
                is_folded,
                ..
            } => match document.value(*field) {
                value if self.lists_matches => value.listed(),
                value if *is_folded => value.folded(),
                value => value.into_first(),
            },
            Origin::Stored { field: None, .. } | Origin::Computed => Value::Missing,
        }
    }

    /// Creates a row with what the index knows. [`Self::read`] adds the rest.
    pub(crate) fn row(&self, document: &impl Known) -> Row {
        Row::new(
            (0..self.len())
                .map(|slot| self.known(slot, document))
                .collect(),
        )
    }

    /// The slots that hold a score or a distance.
    pub(crate) fn measures(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|slot| matches!(self.properties[*slot].1, Origin::Measure(_)))
    }

    /// Creates a row from a document alone, with the values of [`Self::measures`] as given.
    pub(crate) fn row_from_content(
        &self,
        (key, measures): (&[u8], &[Option<f64>]),
        content: Content<'_>,
        meter: &Meter<'_>,
    ) -> Result<Row> {
        let mut measures = measures.iter().copied();
        let values = (self.properties.iter().enumerate()).map(|(slot, (_, origin))| match origin {
            Origin::Key => Ok(Value::Text(key.into())),
            Origin::Measure(_) => {
                Ok((measures.next().flatten()).map_or(Value::Missing, Value::Number))
            }
            Origin::Stored { .. } | Origin::Computed => self.stored(slot, content, meter),
        });
        let mut row = Row::new(values.collect::<Result<_>>()?);
        self.read_others(content, &mut row, meter).map(|()| row)
    }

    /// Reads the value of `slot` from a document, which `meter` must have begun.
    pub(crate) fn stored(
        &self,
        slot: usize,
        content: Content<'_>,
        meter: &Meter<'_>,
    ) -> Result<Value> {
        let Origin::Stored {
            path,
            is_numeric,
            is_folded,
            ..
        } = &self.properties[slot].1
        else {
            return Ok(Value::Missing);
        };
        let value = match content {
            Content::Json(root) if self.lists_matches => {
                Value::from_matches(&meter.select(root, path)?, meter)?
            }
            Content::Json(_) | Content::Hash(_) => content.value(path, *is_numeric, meter)?,
        };
        meter.allocate(value.memory_bytes() - size_of::<Value>())?;
        Ok(if *is_folded { value.folded() } else { value })
    }

    /// Fills in the values that only the document has.
    pub(crate) fn read(
        &self,
        content: Content<'_>,
        row: &mut Row,
        meter: &Meter<'_>,
    ) -> Result<()> {
        for slot in (0..self.len()).filter(|slot| self.needs_content(*slot)) {
            row.values[slot] = self.stored(slot, content, meter)?;
        }
        self.read_others(content, row, meter)
    }

    fn read_others(&self, content: Content<'_>, row: &mut Row, meter: &Meter<'_>) -> Result<()> {
        if !self.loads_all {
            return Ok(());
        }
        let mut outcome = Ok(());
        let mut add = |name: &[u8], text: &[u8]| {
            if outcome.is_ok() && self.slot(name).is_none() {
                outcome = meter.allocate(OTHER_FIELD_BYTES + name.len() + text.len());
                let field = outcome
                    .is_ok()
                    .then(|| (name.into(), Value::Text(text.into())));
                row.others.extend(field);
            }
        };
        match content {
            Content::Hash(hash) => hash.for_each(&mut add),
            Content::Json(root) if self.lists_matches => {
                add(b"$", &[b"[", &root.to_text()[..], b"]"].concat());
            }
            Content::Json(root) => add(b"$", &root.to_text()),
        }
        outcome
    }

    /// The values of a row that were read from one field of a hash.
    pub(crate) fn values_from<'r>(
        &self,
        field: &[u8],
        row: &'r mut Row,
    ) -> impl Iterator<Item = &'r mut Value> {
        let slots = row.values.iter_mut().zip(&self.properties);
        let listed = slots.filter_map(move |(value, (_, origin))| {
            matches!(origin, Origin::Stored { path, .. } if path == field).then_some(value)
        });
        listed.chain(
            row.others
                .iter_mut()
                .filter_map(move |(name, value)| (**name == *field).then_some(value)),
        )
    }

    /// Writes a row as a map.
    pub(crate) fn write(&self, row: &Row, out: &mut Encoder<'_>) {
        let slots = (0..self.len()).filter(|slot| {
            Some(*slot) != self.payload && !matches!(row.values[*slot], Value::Missing)
        });
        out.map(slots.clone().count() + row.others.len());
        for slot in slots {
            out.bulk(&self.properties[slot].0);
            row.values[slot].write(out);
        }
        row.write_others(out);
    }
}

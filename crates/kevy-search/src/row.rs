//! Result rows. A *property* is a named column of the results, and a [`Projection`] lists the properties and their sources.

use crate::Result;
use crate::content::{Content, select};
use crate::definition::{Definition, FieldKind};
use crate::limits::{MAX_FIELDS, Meter, check};
use crate::value::Value;
use kevy_proto::resp::Encoder;

#[derive(Debug, Default)]
pub(crate) struct Row {
    /// A value for each *slot*, which is the position of a property in its [`Projection`].
    pub(crate) values: Vec<Value>,
    /// The fields that the request does not name, if it loads the whole document.
    others: Vec<(Box<[u8]>, Value)>,
}

impl Row {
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
    },
    /// `APPLY` or `GROUPBY` sets the value.
    Computed,
}

impl Origin {
    /// Resolves a name in `LOAD` or `RETURN`: to a field of the schema, to `__key`, or else to any hash field or JSONPath.
    pub(crate) fn of(definition: &Definition, source: &[u8]) -> Self {
        match definition.field(source) {
            Some((_, field)) => Self::Stored {
                path: field.path().to_vec(),
                is_numeric: *field.kind() == FieldKind::Numeric,
                is_folded: false,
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
    pub(crate) fn new(dialect: u8) -> Self {
        Self {
            lists_matches: dialect >= 3,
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

    pub(crate) fn reads_content(&self) -> bool {
        self.loads_all
            || self
                .properties
                .iter()
                .any(|(_, origin)| matches!(origin, Origin::Stored { .. }))
    }

    /// Creates a row with only the key, the score and the distances filled in. [`Self::read`] adds the document's fields.
    pub(crate) fn row(&self, key: &[u8], measure: &dyn Fn(Measure) -> Option<f64>) -> Row {
        let values = self.properties.iter().map(|(_, origin)| match origin {
            Origin::Key => Value::Text(key.into()),
            Origin::Measure(which) => measure(*which).map_or(Value::Missing, Value::Number),
            Origin::Stored { .. } | Origin::Computed => Value::Missing,
        });
        Row::new(values.collect())
    }

    /// Fills in the values that come from the document.
    pub(crate) fn read(
        &self,
        content: Content<'_>,
        row: &mut Row,
        meter: &Meter<'_>,
    ) -> Result<()> {
        for (value, (_, origin)) in row.values.iter_mut().zip(&self.properties) {
            if let Origin::Stored {
                path,
                is_numeric,
                is_folded,
            } = origin
            {
                let stored = match content {
                    Content::Json(root) if self.lists_matches => list_matches(root, path, meter)?,
                    Content::Json(_) | Content::Hash(_) => content.value(path, *is_numeric)?,
                };
                *value = if *is_folded { stored.folded() } else { stored };
            }
            meter.allocate(value.memory_bytes() - size_of::<Value>())?;
        }
        if !self.loads_all {
            return Ok(());
        }
        let before = row.heap_bytes();
        let mut add = |name: &[u8], value| {
            row.others
                .extend(self.slot(name).is_none().then(|| (name.into(), value)));
        };
        match content {
            Content::Hash(hash) => {
                hash.for_each(&mut |name, text| add(name, Value::Text(text.into())));
            }
            Content::Json(root) if self.lists_matches => {
                add(
                    b"$",
                    Value::Text([b"[", &root.to_text()[..], b"]"].concat().into()),
                );
            }
            Content::Json(root) => add(b"$", Value::Text(root.to_text().into())),
        }
        meter.allocate(row.heap_bytes() - before)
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

fn list_matches(root: kevy_json::Value<'_>, path: &[u8], meter: &Meter<'_>) -> Result<Value> {
    let matches = select(root, path)?;
    let Some(first) = matches.first().copied().map(Value::from_json) else {
        return Ok(Value::Missing);
    };
    let mut text = Vec::new();
    for value in matches {
        meter.allocate(value.memory_bytes())?;
        text.push(if text.is_empty() { b'[' } else { b',' });
        text.extend(value.to_text());
    }
    text.push(b']');
    Ok(Value::Matches(first.into(), text.into()))
}

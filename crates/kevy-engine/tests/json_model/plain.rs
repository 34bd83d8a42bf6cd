//! A plain model of JSON documents and paths, with random generators for both.

use fastrand::Rng;
use std::fmt;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Json {
    /// `null`, a boolean or a float, as its text.
    Literal(&'static str),
    Integer(i64),
    String(String),
    /// An object or an array. An array's elements have empty names.
    Items {
        is_object: bool,
        items: Vec<(String, Json)>,
    },
}

const LITERALS: [&str; 8] = [
    "null",
    "null",
    "true",
    "false",
    "2.0",
    "0.1",
    "1e300",
    "-0.9424502837770503",
];

impl Json {
    /// A value of up to about `size` items.
    pub(super) fn random(random: &mut Rng, size: usize) -> Self {
        match random.u8(if size > 1 { 2..12 } else { 0..5 }) {
            0 => Self::Literal(LITERALS[random.usize(..LITERALS.len())]),
            1 => Self::Integer(random.i64(..) >> random.u32(1..64)),
            2 => Self::Integer(random.i64(0..100)),
            3 => Self::String(random_string(random)),
            _ => {
                let (is_object, mut items) = (random.bool(), Vec::new());
                let most = if random.bool() { size } else { size.min(4) };
                let count = random.usize(..=most);
                for _ in 0..count {
                    let name = if is_object {
                        random_name(random)
                    } else {
                        String::new()
                    };
                    if !is_object || items.iter().all(|(other, _)| *other != name) {
                        items.push((name, Self::random(random, size / (count + 1))));
                    }
                }
                Self::Items { is_object, items }
            }
        }
    }

    pub(super) fn is_object(&self) -> bool {
        matches!(
            self,
            Self::Items {
                is_object: true,
                ..
            }
        )
    }

    pub(super) fn is_array(&self) -> bool {
        matches!(
            self,
            Self::Items {
                is_object: false,
                ..
            }
        )
    }

    pub(super) fn items(&self) -> &[(String, Self)] {
        if let Self::Items { items, .. } = self {
            items
        } else {
            &[]
        }
    }

    pub(super) fn items_mut(&mut self) -> &mut Vec<(String, Self)> {
        let Self::Items { items, .. } = self else {
            panic!("a scalar has no items")
        };
        items
    }

    pub(super) fn at(&mut self, location: &[usize]) -> &mut Self {
        location
            .iter()
            .fold(self, |value, position| &mut value.items_mut()[*position].1)
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.items()
            .iter()
            .position(|(other, _)| self.is_object() && other == name)
    }

    pub(super) fn merge(&mut self, patch: &Self) {
        if !patch.is_object() {
            return self.clone_from(patch);
        }
        if !self.is_object() {
            *self = Self::Items {
                is_object: true,
                items: Vec::new(),
            };
        }
        for (name, value) in patch.items() {
            let position = self.position(name).unwrap_or_else(|| {
                self.items_mut().push((name.clone(), Self::Integer(0)));
                self.items().len() - 1
            });
            if *value == Self::Literal("null") {
                self.items_mut().remove(position);
            } else {
                self.at(&[position]).merge(value);
            }
        }
    }

    /// The locations that `path` matches, in order.
    pub(super) fn matches(&self, path: &[Step]) -> Vec<Vec<usize>> {
        let Some((step, rest)) = path.split_first() else {
            return vec![Vec::new()];
        };
        let len = self.items().len();
        let elements = if self.is_array() { len } else { 0 };
        let (mut found, mut rest) = (Vec::new(), rest);
        let positions: Vec<usize> = match step {
            Step::Name(name) => self.position(name).into_iter().collect(),
            Step::Indexes(indexes) => indexes
                .iter()
                .copied()
                .filter(|index| *index < elements)
                .collect(),
            Step::Slice(start, end, step) => (*start..elements.min(*end)).step_by(*step).collect(),
            Step::Wildcard => (0..len).collect(),
            Step::Descendants => {
                (found, rest) = (self.matches(rest), path);
                (0..len).collect()
            }
            Step::Between(low, high) => {
                let holds = |value: &Self| matches!(value, Self::Integer(number) if (low..high).contains(&number));
                if holds(self) {
                    found = self.matches(rest);
                }
                (0..len)
                    .filter(|position| holds(&self.items()[*position].1))
                    .collect()
            }
        };
        for position in positions {
            let within = self.items()[position].1.matches(rest);
            found.extend(
                within
                    .iter()
                    .map(|location| [&[position], &location[..]].concat()),
            );
        }
        found
    }

    /// A path that usually matches something.
    pub(super) fn random_path(&self, random: &mut Rng) -> Vec<Step> {
        let len = self.items().len();
        if len == 0 || random.u8(..3) == 0 {
            return Vec::new();
        }
        let position = random.usize(..len);
        let (name, item) = &self.items()[position];
        let mut path = Vec::from_iter((random.u8(..16) == 0).then_some(Step::Descendants));
        path.push(match random.u8(..12) {
            0 => Step::Wildcard,
            1 => Step::Between(random.i64(3..50), random.i64(50..1 << 40)),
            _ if self.is_object() => Step::Name(name.clone()),
            2 | 3 => Step::Slice(position, random.usize(..2 * len), random.usize(1..4)),
            4 => Step::Indexes(vec![position, random.usize(..=len)]),
            _ => Step::Indexes(vec![position]),
        });
        path.extend(item.random_path(random));
        path
    }
}

pub(super) fn random_name(random: &mut Rng) -> String {
    format!(
        "{}{}",
        ["", "k", "é \"\\\n"][random.usize(..3)],
        random.u8(..100)
    )
}

/// The lengths lie around those at which the encoding of a string changes.
pub(super) fn random_string(random: &mut Rng) -> String {
    let bytes = [0, 0, 0, 0, 0, 0, 16, 16, 124, 500, 2044][random.usize(..11)] + random.usize(..8);
    let unit = ["x", "x", "x", "€\"\n\\ab"][random.usize(..4)];
    unit.repeat(bytes / unit.len())
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Rust and JSON escape the generated characters alike.
        match self {
            Self::Literal(text) => f.write_str(text),
            Self::Integer(number) => write!(f, "{number}"),
            Self::String(text) => write!(f, "{text:?}"),
            Self::Items { is_object, items } => {
                f.write_str(if *is_object { "{" } else { "[" })?;
                for (position, (name, value)) in items.iter().enumerate() {
                    f.write_str(if position > 0 { "," } else { "" })?;
                    if *is_object {
                        write!(f, "{name:?}:")?;
                    }
                    value.fmt(f)?;
                }
                f.write_str(if *is_object { "}" } else { "]" })
            }
        }
    }
}

pub(super) enum Step {
    Name(String),
    Indexes(Vec<usize>),
    Slice(usize, usize, usize),
    Wildcard,
    Descendants,
    /// A JSONPath filter that selects the numbers in a range. No generated float lies in it, so it matches only integers.
    Between(i64, i64),
}

impl Step {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Name(name) => format!("['{}']", name.replace('\\', "\\\\")),
            Self::Indexes(indexes) => format!("{indexes:?}"),
            Self::Slice(start, end, step) => format!("[{start}:{end}:{step}]"),
            Self::Wildcard => "[*]".to_owned(),
            Self::Descendants => "..".to_owned(),
            Self::Between(low, high) => format!("[?(@ >= {low} && @ < {high})]"),
        }
    }
}

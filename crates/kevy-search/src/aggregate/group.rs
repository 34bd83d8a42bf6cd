//! `GROUPBY` and its reducers.

use super::expression::Resolve;
use crate::Result;
use crate::limits::Meter;
use crate::row::Row;
use crate::value::Value;
use crate::words::{Words, float, invalid, keyword, quote};
use kevy_proto::rng::Rng;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Grouping {
    pub(super) keys: Vec<usize>,
    pub(super) reducers: Vec<Reducer>,
    /// The number of values in an output row: the group's keys, the reducers' results, and those that later `APPLY` steps add.
    pub(super) slots: usize,
}

impl Grouping {
    /// One row for each group, in the order of their keys. A row with a list as a key joins the group of each item.
    pub(super) fn run(&self, rows: &[Row], meter: &Meter<'_>) -> Result<Vec<Row>> {
        let mut groups = BTreeMap::<Vec<&Value>, Vec<&Row>>::new();
        let mut key = Vec::new();
        for row in rows {
            let lists = self
                .keys
                .iter()
                .map(|slot| match row.values[*slot].items() {
                    [] | [Value::Missing] => &[Value::Null],
                    items => items,
                });
            // Enumerate the Cartesian product of the lists, by reading `combination` as a number with one digit for each list.
            for mut combination in 0..lists.clone().map(<[_]>::len).fold(1, usize::saturating_mul) {
                key.clear();
                for items in lists.clone() {
                    key.push(&items[combination % items.len()]);
                    combination /= items.len();
                }
                meter.allocate(size_of::<&Row>())?;
                if let Some(members) = groups.get_mut(&key) {
                    members.push(row);
                } else {
                    meter.allocate(
                        2 * size_of::<Row>()
                            + self.slots * size_of::<Value>()
                            + key.iter().map(|value| value.memory_bytes()).sum::<usize>(),
                    )?;
                    groups.insert(key.clone(), vec![row]);
                }
            }
        }
        let mut reduced = Vec::with_capacity(groups.len());
        for (key, members) in groups {
            let mut values: Vec<_> = key.into_iter().cloned().collect();
            for reducer in &self.reducers {
                let value = reducer.reduce(&members);
                meter.spend(members.len())?;
                meter.allocate(value.memory_bytes())?;
                values.push(value);
            }
            values.resize(self.slots, Value::Missing);
            reduced.push(Row::new(values));
        }
        Ok(reduced)
    }
}

/// A `REDUCE` function. The first field of each variant is the position of its input value in a row.
#[derive(Debug)]
pub(super) enum Reducer {
    Count,
    CountDistinct(usize),
    /// `SUM`, `MIN`, `MAX`, `AVG` or `STDDEV`. The function is never called with an empty slice.
    Statistic(usize, fn(&[f64]) -> f64),
    Quantile(usize, f64),
    List(usize),
    /// `FIRST_VALUE`. With `BY`, it also has the position of the value to sort by, and whether the order is descending.
    First(usize, Option<(usize, bool)>),
    Sample(usize, usize),
}

impl Reducer {
    pub(super) fn parse(
        function: &[u8],
        mut words: Words<'_>,
        resolve: &mut Resolve<'_>,
    ) -> Result<Self> {
        let mut slot = || resolve(words.value("REDUCE")?);
        let reducer = match &*keyword(function) {
            b"COUNT" => Self::Count,
            b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => Self::CountDistinct(slot()?),
            b"SUM" => Self::Statistic(slot()?, |numbers| numbers.iter().sum()),
            b"MIN" => Self::Statistic(slot()?, |numbers| {
                numbers.iter().copied().fold(f64::NAN, f64::min)
            }),
            b"MAX" => Self::Statistic(slot()?, |numbers| {
                numbers.iter().copied().fold(f64::NAN, f64::max)
            }),
            b"AVG" => Self::Statistic(slot()?, mean),
            b"STDDEV" => Self::Statistic(slot()?, standard_deviation),
            b"TOLIST" => Self::List(slot()?),
            b"RANDOM_SAMPLE" => Self::Sample(slot()?, words.integer("RANDOM_SAMPLE")?),
            b"QUANTILE" => {
                let (slot, share) = (slot()?, float(words.value("QUANTILE")?));
                Self::Quantile(
                    slot,
                    share
                        .filter(|share| (0.0..=1.0).contains(share))
                        .ok_or_else(|| invalid("QUANTILE"))?,
                )
            }
            b"FIRST_VALUE" => Self::First(
                slot()?,
                if words.accept("BY") {
                    Some((resolve(words.value("BY")?)?, words.is_descending()))
                } else {
                    None
                },
            ),
            _ => return Err(quote("No such reducer: ", function, "")),
        };
        words.end().map(|()| reducer)
    }

    fn reduce(&self, rows: &[&Row]) -> Value {
        let values = |slot: usize| {
            rows.iter()
                .flat_map(|row| row.values[slot].items())
                .filter(|value| !value.is_absent())
                .collect::<Vec<_>>()
        };
        let numbers = |slot| {
            let numbers: Vec<_> = values(slot).into_iter().filter_map(Value::number).collect();
            // As in Redis, a group without numbers gives zero.
            if numbers.is_empty() {
                vec![0.0]
            } else {
                numbers
            }
        };
        match *self {
            Self::Count => Value::Number(rows.len() as f64),
            Self::CountDistinct(slot) => {
                Value::Number(BTreeSet::from_iter(values(slot)).len() as f64)
            }
            Self::Statistic(slot, function) => Value::Number(function(&numbers(slot))),
            Self::Quantile(slot, share) => {
                let mut numbers = numbers(slot);
                let rank = (share * numbers.len() as f64).ceil() as usize;
                Value::Number(
                    *numbers
                        .select_nth_unstable_by(rank.saturating_sub(1), f64::total_cmp)
                        .1,
                )
            }
            Self::List(slot) => Value::List(
                BTreeSet::from_iter(values(slot))
                    .into_iter()
                    .cloned()
                    .collect(),
            ),
            Self::First(slot, order) => {
                let first = order.and_then(|(by, is_descending)| {
                    rows.iter()
                        .min_by(|a, b| a.values[by].sort_order(&b.values[by], is_descending))
                });
                let value = &first.unwrap_or(&rows[0]).values[slot];
                if value.is_absent() {
                    Value::Null
                } else {
                    value.clone()
                }
            }
            Self::Sample(slot, size) => {
                // This crate has no source of entropy, so the same rows give the same sample.
                let (mut values, mut rng) = (values(slot), Rng::from_seed(rows.len() as u64));
                let draws = 0..size.min(values.len());
                Value::List(
                    draws
                        .map(|_| {
                            values
                                .swap_remove(rng.below(values.len() as u64) as usize)
                                .clone()
                        })
                        .collect(),
                )
            }
        }
    }
}

fn mean(numbers: &[f64]) -> f64 {
    numbers.iter().sum::<f64>() / numbers.len() as f64
}

/// The standard deviation of a sample.
fn standard_deviation(numbers: &[f64]) -> f64 {
    let mean = mean(numbers);
    let squares: f64 = numbers.iter().map(|number| (number - mean).powi(2)).sum();
    (squares / (numbers.len() - 1).max(1) as f64).sqrt()
}

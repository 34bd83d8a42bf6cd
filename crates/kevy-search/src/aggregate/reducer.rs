//! The `REDUCE` functions. Each has a state that takes rows one by one, and that merges with the state of another shard.

use super::expression::Resolve;
use super::sum::Sum;
use crate::Result;
use crate::column::tree_entry_bytes;
use crate::meter::Meter;
use crate::value::Value;
use crate::words::{Words, float, invalid, keyword, quote};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A row's place in the order that `FIRST_VALUE` sees: its number in the output of an earlier stage, or else its document's key.
pub(crate) type Place<'a> = (usize, &'a [u8]);

/// The first field of each variant is the position of its input value in a row.
#[derive(Debug)]
pub(super) enum Reducer {
    Count,
    CountDistinct(usize),
    Sum(usize),
    Mean(usize),
    Deviation(usize),
    /// `MIN` or `MAX`.
    Extreme(usize, fn(f64, f64) -> f64),
    Quantile(usize, f64),
    List(usize),
    /// `FIRST_VALUE`. With `BY`, it also has the position of the value to sort by, and whether the order is descending.
    First(usize, Option<(usize, bool)>),
    Sample(usize, usize),
}

#[derive(Debug)]
pub(super) enum State {
    Count(usize),
    Distinct(BTreeSet<Value>),
    /// The number of terms, their sum, and for `STDDEV` the sum of their squares.
    Sums(usize, Sum, Option<Box<Sum>>),
    Extreme(Option<f64>),
    Numbers(Vec<f64>),
    First(Option<Box<First>>),
    /// The values whose rows have the lowest hashes. This crate has no source of entropy, so the same rows give the same sample.
    Sample(BTreeSet<(u64, Value)>),
}

#[derive(Debug)]
pub(super) struct First {
    by: Value,
    place: (usize, Box<[u8]>),
    value: Value,
}

impl First {
    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.by.memory_bytes() + self.place.1.len() + self.value.memory_bytes()
    }
}

/// The memory of a value in a set.
fn member_bytes(value: &Value) -> usize {
    tree_entry_bytes::<(u64, Value)>() + value.memory_bytes() - size_of::<Value>()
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
            b"SUM" => Self::Sum(slot()?),
            b"MIN" => Self::Extreme(slot()?, f64::min),
            b"MAX" => Self::Extreme(slot()?, f64::max),
            b"AVG" => Self::Mean(slot()?),
            b"STDDEV" => Self::Deviation(slot()?),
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

    /// The positions of the values that it reads from a row.
    pub(super) fn slots(&self) -> impl Iterator<Item = usize> {
        let (first, second) = match *self {
            Self::Count => (None, None),
            Self::First(slot, order) => (Some(slot), order.map(|(by, _)| by)),
            Self::CountDistinct(slot)
            | Self::Sum(slot)
            | Self::Mean(slot)
            | Self::Deviation(slot)
            | Self::Extreme(slot, _)
            | Self::Quantile(slot, _)
            | Self::List(slot)
            | Self::Sample(slot, _) => (Some(slot), None),
        };
        first.into_iter().chain(second)
    }

    pub(super) fn start(&self) -> State {
        match self {
            Self::Count => State::Count(0),
            Self::CountDistinct(_) | Self::List(_) => State::Distinct(BTreeSet::new()),
            Self::Sum(_) | Self::Mean(_) => State::Sums(0, Sum::default(), None),
            Self::Deviation(_) => State::Sums(0, Sum::default(), Some(Box::default())),
            Self::Extreme(..) => State::Extreme(None),
            Self::Quantile(..) => State::Numbers(Vec::new()),
            Self::First(..) => State::First(None),
            Self::Sample(..) => State::Sample(BTreeSet::new()),
        }
    }

    #[inline]
    pub(super) fn add<'p>(
        &self,
        state: &mut State,
        row: &[Value],
        place: &dyn Fn() -> Place<'p>,
        meter: &Meter<'_>,
    ) -> Result<()> {
        if let State::Count(count) = state {
            *count += 1;
            return Ok(());
        }
        self.add_values(state, row, place, meter)
    }

    fn add_values<'p>(
        &self,
        state: &mut State,
        row: &[Value],
        place: &dyn Fn() -> Place<'p>,
        meter: &Meter<'_>,
    ) -> Result<()> {
        let value = &row[self.slots().next().expect("only COUNT reads no value")];
        if let (Self::First(_, order), State::First(first)) = (self, &mut *state) {
            let (by, place) = (order.map_or(&Value::Missing, |(by, _)| &row[by]), place());
            if self.precedes((by, place), first.as_deref()) {
                let new = First {
                    by: by.clone(),
                    place: (place.0, place.1.into()),
                    value: value.clone(),
                };
                meter.allocate(new.heap_bytes())?;
                meter.release(first.replace(new.into()).map_or(0, |old| old.heap_bytes()));
            }
            return Ok(());
        }
        for (number, item) in value
            .items()
            .iter()
            .filter(|item| !item.is_absent())
            .enumerate()
        {
            meter.spend(1)?;
            match (self, &mut *state) {
                (_, State::Distinct(set)) => add_distinct(set, item, meter)?,
                (Self::Sample(_, size), State::Sample(set)) => {
                    let place = place();
                    let hash = xxh3_64_with_seed(place.1, (place.0 as u64) << 20 ^ number as u64);
                    add_to_sample(set, (hash, item), *size, meter)?;
                }
                (_, state) => (item.number())
                    .map_or(Ok(()), |number| self.add_number(state, number, meter))?,
            }
        }
        Ok(())
    }

    #[inline]
    fn add_number(&self, state: &mut State, number: f64, meter: &Meter<'_>) -> Result<()> {
        match (self, state) {
            (_, State::Sums(count, sum, squares)) => {
                *count += 1;
                sum.add(number);
                if let Some(squares) = squares {
                    squares.add_product(number, number);
                }
            }
            (Self::Extreme(_, choose), State::Extreme(kept)) => {
                *kept = Some(kept.map_or(number, |kept| choose(kept, number)));
            }
            (_, State::Numbers(numbers)) => {
                // The list grows by doubling.
                meter.allocate(2 * size_of::<f64>())?;
                numbers.push(number);
            }
            _ => unreachable!("the other reducers take values"),
        }
        Ok(())
    }

    /// Whether a row comes before the first one so far.
    fn precedes(&self, (by, place): (&Value, Place<'_>), first: Option<&First>) -> bool {
        let is_descending = matches!(self, Self::First(_, Some((_, true))));
        first.is_none_or(|first| {
            let order = by.sort_order(&first.by, is_descending);
            order
                .then_with(|| place.cmp(&(first.place.0, &first.place.1)))
                .is_lt()
        })
    }

    pub(super) fn merge(&self, state: &mut State, other: State, meter: &Meter<'_>) -> Result<()> {
        match (self, state, other) {
            (_, State::Count(count), State::Count(more)) => *count += more,
            (_, State::Distinct(set), State::Distinct(more)) => {
                for value in more {
                    meter.release(member_bytes(&value));
                    add_distinct(set, &value, meter)?;
                }
            }
            (_, State::Sums(count, sum, squares), State::Sums(more, other_sum, other_squares)) => {
                *count += more;
                sum.merge(&other_sum);
                if let Some((squares, other)) = squares.as_mut().zip(other_squares) {
                    squares.merge(&other);
                }
            }
            (_, state @ State::Extreme(_), State::Extreme(number)) => {
                number.map_or(Ok(()), |number| self.add_number(state, number, meter))?;
            }
            (_, State::Numbers(numbers), State::Numbers(mut more)) => numbers.append(&mut more),
            (_, State::First(first), State::First(other)) => {
                let precedes = |other: &First| {
                    self.precedes(
                        (&other.by, (other.place.0, &other.place.1)),
                        first.as_deref(),
                    )
                };
                if other.as_deref().is_some_and(precedes) {
                    *first = other;
                }
            }
            (Self::Sample(_, size), State::Sample(set), State::Sample(more)) => {
                for (hash, value) in more {
                    meter.release(member_bytes(&value));
                    add_to_sample(set, (hash, &value), *size, meter)?;
                }
            }
            _ => unreachable!("both states come from this reducer"),
        }
        meter.spend(1)
    }

    /// The result. As in Redis, a statistic of no numbers is zero.
    pub(super) fn finish(&self, state: State) -> Value {
        Value::Number(match (self, state) {
            (_, State::Count(count)) => count as f64,
            (Self::List(_), State::Distinct(set)) => return Value::List(set.into_iter().collect()),
            (_, State::Distinct(set)) => set.len() as f64,
            (_, State::Sums(0, ..)) => 0.0,
            (_, State::Sums(count, sum, Some(squares))) => {
                sum.standard_deviation(&squares, count as f64)
            }
            (Self::Mean(_), State::Sums(count, sum, None)) => sum.value() / count as f64,
            (_, State::Sums(_, sum, None)) => sum.value(),
            (_, State::Extreme(number)) => number.unwrap_or_default(),
            (Self::Quantile(_, share), State::Numbers(mut numbers)) if !numbers.is_empty() => {
                let rank = (share * numbers.len() as f64).ceil() as usize;
                *numbers
                    .select_nth_unstable_by(rank.saturating_sub(1), f64::total_cmp)
                    .1
            }
            (_, State::Numbers(_)) => 0.0,
            (_, State::First(first)) => {
                let value = first.map(|first| first.value);
                return value
                    .filter(|value| !value.is_absent())
                    .unwrap_or(Value::Null);
            }
            (_, State::Sample(set)) => {
                return Value::List(set.into_iter().map(|(_, value)| value).collect());
            }
        })
    }
}

impl State {
    /// The number of values that a merge has to go through.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Distinct(set) => set.len(),
            Self::Sample(set) => set.len(),
            Self::Numbers(numbers) => numbers.len() / 32,
            Self::Count(_) | Self::Sums(..) | Self::Extreme(_) | Self::First(_) => 0,
        }
    }
}

fn add_distinct(set: &mut BTreeSet<Value>, value: &Value, meter: &Meter<'_>) -> Result<()> {
    meter.spend(4)?;
    if set
        .get(value)
        .is_none_or(|known| value.is_preferred_to(known))
    {
        meter.allocate(member_bytes(value))?;
        meter.release(
            set.replace(value.clone())
                .map_or(0, |old| member_bytes(&old)),
        );
    }
    Ok(())
}

fn add_to_sample(
    set: &mut BTreeSet<(u64, Value)>,
    (hash, value): (u64, &Value),
    size: usize,
    meter: &Meter<'_>,
) -> Result<()> {
    if set.len() < size || set.last().is_some_and(|(highest, _)| hash < *highest) {
        meter.allocate(member_bytes(value))?;
        set.insert((hash, value.clone()));
    }
    if set.len() > size {
        meter.release(set.pop_last().map_or(0, |(_, old)| member_bytes(&old)));
    }
    Ok(())
}

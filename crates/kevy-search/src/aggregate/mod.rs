//! The pipeline of `FT.AGGREGATE`.
//!
//! Each shard *streams* its matches through the leading `APPLY` and `FILTER` stages into the first stage that needs all rows. If that
//! groups them, the shard keeps the state of each group. Otherwise it keeps the best matches as hits, whose other columns are loaded
//! afterwards. The remaining stages run on the merged result. With `KNN`, all stages do, since only the merge knows the nearest hits.
//!
//! Ties are ordered by key, and sums are exact, so no result depends on the number of shards.

mod expression;
mod functions;
mod group;
mod plan;
mod reducer;
mod step;
mod sum;

pub(crate) use expression::Expression;
pub(crate) use group::Groups;
pub(crate) use step::Step;

use crate::Result;
use crate::cursors::CursorOptions;
use crate::meter::Meter;
use crate::row::{Projection, Row};
use crate::value::Value;
use group::Grouping;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    stages: Vec<Stage>,
    /// The number of `APPLY` and `FILTER` stages at the start.
    leading: usize,
    /// The positions of the values that the streamed stages read: those that the index knows, and those that only the document has.
    known_slots: Vec<usize>,
    content_slots: Vec<usize>,
    /// The properties of the rows after the last stage.
    output: Arc<Projection>,
    adds_scores: bool,
    cursor: Option<CursorOptions>,
}

#[derive(Debug)]
enum Stage {
    /// Stores the expression's result at this position of each row.
    Apply(usize, Expression),
    Filter(Expression),
    Group(Grouping),
    Arrange(Arrangement),
}

/// `SORTBY` and `LIMIT`, which form one stage in either order.
#[derive(Debug, Default)]
struct Arrangement {
    /// The row position of each sort key, and whether its order is descending.
    keys: Vec<(usize, bool)>,
    page: Option<Range<usize>>,
}

/// The rows between two stages, each with its position in the input of the last `GROUPBY` or of the merge.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    pub(crate) list: Vec<(usize, Row)>,
    /// The total that the reply reports. It includes the rows that a `LIMIT` has dropped.
    pub(crate) total: usize,
}

impl Stage {
    fn is_per_row(&self) -> bool {
        matches!(self, Self::Apply(..) | Self::Filter(_))
    }

    /// Runs a stage that looks at one row at a time. Returns whether the row stays, which it does in any other stage.
    #[inline]
    fn admit(&self, row: &mut [Value], meter: &Meter<'_>) -> Result<bool> {
        match self {
            Self::Apply(slot, expression) => {
                row[*slot] = meter
                    .briefly(|| expression.evaluate(row, meter))?
                    .into_owned();
                meter
                    .allocate(row[*slot].memory_bytes() - size_of::<Value>())
                    .map(|()| true)
            }
            Self::Filter(expression) => {
                Ok(meter.briefly(|| expression.evaluate(row, meter))?.is_true())
            }
            Self::Group(_) | Self::Arrange(_) => Ok(true),
        }
    }

    fn run(&self, rows: &mut Rows, meter: &Meter<'_>) -> Result<()> {
        match self {
            Self::Apply(..) | Self::Filter(_) => {
                let (before, mut outcome) = (rows.list.len(), Ok(true));
                rows.list.retain_mut(|(_, row)| {
                    if outcome.is_ok() {
                        outcome = self.admit(&mut row.values, meter);
                    }
                    outcome == Ok(true)
                });
                rows.total -= before - rows.list.len();
                outcome.map(drop)
            }
            Self::Group(grouping) => {
                let mut groups = Groups::default();
                for (number, (_, row)) in rows.list.drain(..).enumerate() {
                    grouping.add(&mut groups, &row.values, &|| (number, b""), meter)?;
                }
                grouping
                    .finish(groups, meter)
                    .map(|list| *rows = Rows::new(list))
            }
            Self::Arrange(arrangement) => arrangement.run(&mut rows.list, meter),
        }
    }
}

impl Rows {
    fn new(list: Vec<Row>) -> Self {
        Self {
            total: list.len(),
            list: list.into_iter().enumerate().collect(),
        }
    }
}

impl Arrangement {
    fn compare<'v>(&self, pairs: impl Iterator<Item = (&'v Value, &'v Value)>) -> Ordering {
        let mut orders = pairs
            .zip(&self.keys)
            .map(|((a, b), (_, is_descending))| a.sort_order(b, *is_descending));
        orders
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    }

    fn run(&self, rows: &mut Vec<(usize, Row)>, meter: &Meter<'_>) -> Result<()> {
        let page = self.page.clone().unwrap_or(0..usize::MAX);
        if !self.keys.is_empty() {
            // Positions are sorted in place of the rows, so that ties keep their order.
            let compare = |a: &usize, b: &usize| {
                let pairs = (self.keys.iter())
                    .map(|(slot, _)| (&rows[*a].1.values[*slot], &rows[*b].1.values[*slot]));
                self.compare(pairs).then(a.cmp(b))
            };
            let mut order: Vec<_> = (0..rows.len()).collect();
            meter.allocate(size_of_val(&*order))?;
            if page.end < order.len() {
                order.select_nth_unstable_by(page.end, compare);
                order.truncate(page.end);
            }
            meter.sort(&mut order, &compare)?;
            *rows = (order
                .into_iter()
                .map(|position| std::mem::take(&mut rows[position])))
            .collect();
        }
        rows.truncate(page.end);
        rows.drain(..page.start.min(rows.len()));
        Ok(())
    }
}

impl Pipeline {
    pub(crate) fn cursor(&self) -> Option<CursorOptions> {
        self.cursor
    }

    pub(crate) fn output(&self) -> &Arc<Projection> {
        &self.output
    }

    pub(crate) fn adds_scores(&self) -> bool {
        self.adds_scores
    }

    pub(crate) fn known_slots(&self) -> &[usize] {
        &self.known_slots
    }

    pub(crate) fn content_slots(&self) -> &[usize] {
        &self.content_slots
    }

    #[inline]
    pub(crate) fn first_grouping(&self) -> Option<&Grouping> {
        match self.stages.get(self.leading)? {
            Stage::Group(grouping) => Some(grouping),
            Stage::Apply(..) | Stage::Filter(_) | Stage::Arrange(_) => None,
        }
    }

    #[inline]
    fn first_arrangement(&self) -> Option<&Arrangement> {
        match self.stages.get(self.leading)? {
            Stage::Arrange(arrangement) => Some(arrangement),
            Stage::Apply(..) | Stage::Filter(_) | Stage::Group(_) => None,
        }
    }

    /// The row position and the direction of each key of the streamed `SORTBY`.
    #[inline]
    fn sort_keys(&self) -> &[(usize, bool)] {
        self.first_arrangement().map_or(&[], |first| &first.keys)
    }

    /// The range of the sorted matches that the streamed stages pass on.
    pub(crate) fn page(&self) -> Range<usize> {
        let page = self
            .first_arrangement()
            .and_then(|first| first.page.clone());
        page.unwrap_or(0..usize::MAX)
    }

    /// Whether the shards must look at the values of their matches to choose among them.
    pub(crate) fn is_streamed(&self) -> bool {
        self.needs_all_rows() || !self.sort_keys().is_empty()
    }

    /// Whether even the matches outside of the page count: for a group, or for the total after a filter.
    pub(crate) fn needs_all_rows(&self) -> bool {
        let mut leading = self.stages[..self.leading].iter();
        self.first_grouping().is_some() || leading.any(|stage| matches!(stage, Stage::Filter(_)))
    }

    pub(crate) fn is_sorted(&self) -> bool {
        !self.sort_keys().is_empty()
    }

    /// The first key of the streamed `SORTBY`, if it is a value as it was loaded.
    pub(crate) fn first_sort_key(&self) -> Option<(usize, bool)> {
        let is_computed = |slot| {
            let mut leading = self.stages[..self.leading].iter();
            leading.any(|stage| matches!(stage, Stage::Apply(target, _) if *target == slot))
        };
        self.sort_keys()
            .first()
            .copied()
            .filter(|(slot, _)| !is_computed(*slot))
    }

    /// Runs the leading stages on a row. Returns whether it stays.
    #[inline]
    pub(crate) fn admit(&self, row: &mut [Value], meter: &Meter<'_>) -> Result<bool> {
        admit_all(&self.stages[..self.leading], row, meter)
    }

    /// Takes the keys of the streamed `SORTBY` out of a row, as one value for [`Pipeline::compare`].
    #[inline]
    pub(crate) fn sort_value(&self, row: &mut [Value]) -> Value {
        match self.sort_keys() {
            [] => Value::Missing,
            [(slot, _)] => std::mem::take(&mut row[*slot]),
            keys => Value::List(keys.iter().map(|(slot, _)| row[*slot].clone()).collect()),
        }
    }

    #[inline]
    pub(crate) fn compare(&self, a: &Value, b: &Value) -> Ordering {
        match self.first_arrangement() {
            Some(Arrangement { keys, .. }) if keys.len() == 1 => a.sort_order(b, keys[0].1),
            Some(first) => first.compare(a.items().iter().zip(b.items())),
            None => Ordering::Equal,
        }
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.stages
            .iter()
            .any(|stage| matches!(stage, Stage::Group(_)))
    }

    /// Whether the hits that the shards have chosen are the final rows, apart from the values that `APPLY` adds.
    pub(crate) fn keeps_all_hits(&self) -> bool {
        let mut later = self.stages.iter().skip(self.leading + 1);
        self.first_grouping().is_none() && later.all(|stage| matches!(stage, Stage::Apply(..)))
    }

    /// Runs all `APPLY` and `FILTER` stages on the row of a document that a cursor has read anew. Returns whether it stays.
    pub(crate) fn admit_again(&self, row: &mut [Value], meter: &Meter<'_>) -> Result<bool> {
        admit_all(&self.stages, row, meter)
    }

    /// Runs the stages that follow the shards' groups.
    pub(crate) fn finish_groups(&self, groups: Groups, meter: &Meter<'_>) -> Result<Rows> {
        let grouping = self
            .first_grouping()
            .expect("the shards have grouped their rows");
        let mut rows = Rows::new(grouping.finish(groups, meter)?);
        let mut later = self.stages[self.leading + 1..].iter();
        later
            .try_for_each(|stage| stage.run(&mut rows, meter))
            .map(|()| rows)
    }

    /// Runs the stages on the loaded rows of the hits. If `is_arranged`, the hits are sorted and limited already.
    pub(crate) fn finish_hits(
        &self,
        mut rows: Rows,
        is_arranged: bool,
        meter: &Meter<'_>,
    ) -> Result<Rows> {
        for (position, stage) in self.stages.iter().enumerate() {
            if !(is_arranged && position == self.leading) {
                stage.run(&mut rows, meter)?;
            }
        }
        Ok(rows)
    }
}

#[inline]
fn admit_all(stages: &[Stage], row: &mut [Value], meter: &Meter<'_>) -> Result<bool> {
    for stage in stages {
        if !stage.admit(row, meter)? {
            return Ok(false);
        }
    }
    Ok(true)
}

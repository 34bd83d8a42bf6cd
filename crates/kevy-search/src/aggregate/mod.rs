//! The pipeline of `FT.AGGREGATE`.
//!
//! Each shard loads its rows and runs the leading `APPLY` and `FILTER` stages. The other stages see all rows in
//! the order of their keys, so that sums and first values do not depend on the number of shards.

mod expression;
mod functions;
mod group;
mod plan;
mod step;

pub(crate) use expression::Expression;
pub(crate) use step::Step;

use crate::Result;
use crate::answer::Table;
use crate::cursors::CursorOptions;
use crate::limits::Meter;
use crate::request::Part;
use crate::row::{Projection, Row};
use group::Grouping;
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    stages: Vec<Stage>,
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

impl Stage {
    fn is_per_row(&self) -> bool {
        matches!(self, Self::Apply(..) | Self::Filter(_))
    }

    /// Runs a stage that looks at one row at a time. Returns whether the row stays.
    fn admit(&self, row: &mut Row, meter: &Meter<'_>) -> Result<bool> {
        match self {
            Self::Apply(slot, expression) => {
                row.values[*slot] = expression.evaluate(&row.values, meter)?.into_owned();
                meter
                    .allocate(row.values[*slot].memory_bytes())
                    .map(|()| true)
            }
            Self::Filter(expression) => Ok(expression.evaluate(&row.values, meter)?.is_true()),
            Self::Group(_) | Self::Arrange(_) => unreachable!("these stages need all rows"),
        }
    }
}

impl Pipeline {
    pub(crate) fn has_cursor(&self) -> bool {
        self.cursor.is_some()
    }

    pub(crate) fn adds_scores(&self) -> bool {
        self.adds_scores
    }

    /// How many matching documents the query must supply: all of them, unless a `LIMIT` comes before any filtering, grouping or sorting.
    pub(crate) fn wanted(&self) -> usize {
        match self
            .stages
            .iter()
            .find(|stage| !matches!(stage, Stage::Apply(..)))
        {
            Some(Stage::Arrange(Arrangement {
                keys,
                page: Some(page),
            })) if keys.is_empty() => page.end,
            _ => usize::MAX,
        }
    }

    pub(crate) fn run_first_stages(&self, part: &mut Part, meter: &Meter<'_>) -> Result<()> {
        for stage in self.stages.iter().take_while(|stage| stage.is_per_row()) {
            part.total -= try_retain(&mut part.hits, |hit| stage.admit(&mut hit.row, meter))?;
        }
        Ok(())
    }

    pub(crate) fn run_other_stages(&self, all: Part, meter: &Meter<'_>) -> Result<Table> {
        let mut total = all.total;
        let mut rows: Vec<_> = all.hits.into_iter().map(|hit| hit.row).collect();
        for stage in self.stages.iter().skip_while(|stage| stage.is_per_row()) {
            match stage {
                Stage::Apply(..) | Stage::Filter(_) => {
                    total -= try_retain(&mut rows, |row| stage.admit(row, meter))?;
                }
                Stage::Group(grouping) => {
                    rows = grouping.run(&rows, meter)?;
                    total = rows.len();
                }
                Stage::Arrange(Arrangement { keys, page }) => {
                    meter.spend(rows.len())?;
                    rows.sort_by(|a, b| {
                        let mut orders = keys.iter().map(|(slot, is_descending)| {
                            a.values[*slot].sort_order(&b.values[*slot], *is_descending)
                        });
                        orders
                            .find(|order| order.is_ne())
                            .unwrap_or(Ordering::Equal)
                    });
                    if let Some(page) = page {
                        rows.truncate(page.end);
                        rows.drain(..page.start.min(rows.len()));
                    }
                }
            }
        }
        rows.shrink_to_fit();
        meter.allocate(rows.len() * self.output.name_bytes())?;
        Ok(Table {
            total,
            rows: rows.into(),
            projection: self.output.clone(),
            cursor: self.cursor,
        })
    }
}

/// Keeps the items that pass, and returns the number of the others.
fn try_retain<T>(
    items: &mut Vec<T>,
    mut passes: impl FnMut(&mut T) -> Result<bool>,
) -> Result<usize> {
    let (before, mut outcome) = (items.len(), Ok(true));
    items.retain_mut(|item| {
        if outcome.is_ok() {
            outcome = passes(item);
        }
        outcome == Ok(true)
    });
    outcome.map(|_| before - items.len())
}

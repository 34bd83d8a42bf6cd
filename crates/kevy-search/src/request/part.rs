//! One shard's share of an answer.

use super::Request;
use crate::Result;
use crate::aggregate::Groups;
use crate::index::{Statistics, Unranked};
use crate::meter::Meter;
use crate::row::Row;
use crate::value::Value;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Part {
    /// The number of matches, of which `hits` are the best.
    pub(crate) total: usize,
    pub(crate) hits: Vec<Hit>,
    /// Whether `hits` has been pruned, which leaves the worst of the wanted ones in the last of their places.
    is_pruned: bool,
    /// The groups of an aggregation, which then has no hits.
    pub(crate) groups: Groups,
    /// The terms found for `FT.TAGVALS` or `FT.SPELLCHECK`. It is empty for other commands.
    pub(crate) statistics: Statistics,
    /// Whether `hits` has been reduced to those on the page.
    pub(super) is_trimmed: bool,
    /// The hits of all shards that a cursor will load later. Only the first part has any.
    pub(super) later: Vec<Hit>,
    pub(crate) unranked: Vec<Unranked>,
    /// How many of the first hits have their rows.
    pub(crate) loaded: usize,
}

#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) key: Arc<[u8]>,
    /// The document's id in its layer, and the position of that layer in the shard's index.
    pub(crate) id: u32,
    pub(crate) layer: u16,
    /// The position of the hit's part, while the hits of all parts are sorted together.
    pub(crate) shard: u16,
    pub(crate) rank: Rank,
    /// `None` until it is loaded, and if the request has no columns.
    pub(crate) row: Option<Box<Row>>,
}

/// The values by which results are sorted. The key breaks ties.
#[derive(Debug)]
pub(crate) struct Rank {
    /// The value of `SORTBY`.
    pub(crate) value: Value,
    pub(crate) score: f64,
    /// The distance of `KNN`.
    pub(crate) distance: f64,
}

impl Hit {
    pub(crate) fn row(&self) -> &Row {
        self.row.as_deref().unwrap_or(Row::EMPTY)
    }

    /// The memory of a hit without its row. A list of hits grows by doubling, or is copied into the list of all shards.
    fn memory_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.rank.value.memory_bytes() - size_of::<Value>()
    }
}

impl Part {
    /// Whether the hits are known. Otherwise documents must be read to choose them.
    pub fn is_ranked(&self) -> bool {
        self.unranked.is_empty()
    }

    /// The number of rows and terms that the merge has to go through.
    pub fn size(&self) -> usize {
        self.hits.len() + self.groups.size() + self.statistics.len()
    }

    /// How many hits are worth keeping. With `KNN` it is all, since the merge chooses the nearest before it sorts them.
    #[inline]
    fn most_hits(request: &Request) -> usize {
        (request.query.neighbours).map_or_else(|| request.wanted(), |_| usize::MAX)
    }

    /// Whether a match with this rank and key may be among the wanted ones.
    #[inline]
    pub(crate) fn may_want<'k>(
        &self,
        request: &Request,
        rank: &Rank,
        key: impl FnOnce() -> &'k [u8],
    ) -> bool {
        let Some(last) = Self::most_hits(request).checked_sub(1) else {
            return false;
        };
        self.hits
            .get(last)
            .filter(|_| self.is_pruned)
            .is_none_or(|worst| {
                let order = request.compare_ranks(rank, &worst.rank);
                order
                    .then_with(|| request.compare_keys(key(), &worst.key))
                    .is_lt()
            })
    }

    pub(crate) fn add(&mut self, request: &Request, hit: Hit, meter: &Meter<'_>) -> Result<()> {
        meter.allocate(hit.memory_bytes())?;
        self.hits.push(hit);
        if self.hits.len() / 2 >= Self::most_hits(request) {
            self.prune(request, meter);
        }
        Ok(())
    }

    /// Drops the hits that are not wanted.
    pub(crate) fn prune(&mut self, request: &Request, meter: &Meter<'_>) {
        let most = Self::most_hits(request);
        if self.hits.len() > most {
            (self.hits).select_nth_unstable_by(most - 1, |a, b| request.compare(a, b));
            meter.release(self.hits.drain(most..).map(|hit| hit.memory_bytes()).sum());
            self.is_pruned = true;
        }
    }
}

//! Measures how far the connections that read changes are behind the commit point.

use kevy_proto::changes::Cursor;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// How far a reader is behind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    /// The committed entries that it has not got. One that is still getting all keys lacks at least one.
    pub(crate) entries: u64,
    /// The age of the last state that it has whole.
    pub(crate) ms: u64,
}

/// One connection's place in the feed. Its session owns it.
#[derive(Debug, Default)]
pub(crate) struct Progress(Mutex<Place>);

#[derive(Debug, Default)]
struct Place {
    /// The last entry that the reader has whole. It is `None` until a cursor has told it.
    offset: Option<u64>,
    /// The Unix time in milliseconds up to which it has all changes, once that is known.
    time: Option<u64>,
    lacks_keys: bool,
    lag: Lag,
}

impl Progress {
    /// Notes the connection's cursor, and the offset and the time of the last entry or snapshot that was read for it.
    pub(super) fn note(&self, cursor: Cursor, reached: Option<(u64, u64)>) {
        let mut place = self.0.lock();
        place.lacks_keys = matches!(cursor, Cursor::Start | Cursor::Snapshot(_));
        place.offset = match cursor {
            Cursor::Log(at) => Some(at.next_offset() - 1),
            Cursor::Snapshot(_) => reached.map(|(offset, _)| offset).or(place.offset),
            Cursor::Now | Cursor::Start => None,
        };
        place.time = reached.map(|(_, time)| time).or(place.time);
    }

    /// The lag as of shard 0's last cron.
    pub(crate) fn lag(&self) -> Lag {
        self.0.lock().lag
    }
}

/// The open connections that have called `CHANGES`. All shards share this.
#[derive(Debug, Default)]
pub(crate) struct Lags(Mutex<Vec<Weak<Progress>>>);

impl Lags {
    pub(crate) fn add(&self) -> Arc<Progress> {
        let progress = Arc::default();
        self.0.lock().push(Arc::downgrade(&progress));
        progress
    }

    /// Updates each reader's lag at the Unix time `now_ms`, and forgets the closed connections.
    pub(crate) fn measure(&self, committed: Option<u64>, now_ms: u64) {
        self.0.lock().retain(|progress| {
            let Some(progress) = progress.upgrade() else {
                return false;
            };
            let mut place = progress.0.lock();
            let behind = committed.zip(place.offset);
            let entries = behind.map_or(0, |(committed, own)| committed.saturating_sub(own));
            let entries = entries.max(place.lacks_keys.into());
            let time = place.time.filter(|_| entries > 0).unwrap_or(now_ms);
            let ms = now_ms.saturating_sub(time);
            (place.time, place.lag) = (Some(time), Lag { entries, ms });
            true
        });
    }

    /// The number of readers, and the largest lags among them.
    pub(crate) fn report(&self) -> (usize, Lag) {
        let all = self.0.lock();
        let lags = all
            .iter()
            .filter_map(|progress| Some(progress.upgrade()?.lag()));
        lags.fold((0, Lag::default()), |(count, most), lag| {
            let (entries, ms) = (most.entries.max(lag.entries), most.ms.max(lag.ms));
            (count + 1, Lag { entries, ms })
        })
    }
}

//! Decides which JSON documents to fetch again from the upstream Redis, and when the fetched values apply.
//!
//! Redis replicates JSON commands instead of their results, and its module resolves some paths differently from kevy and from its own other
//! versions. A document is *suspect* after such a command. One transaction on the Redis reads suspect documents together with the
//! replication offset. The values replace the local ones when the stream reaches that offset, so no command is lost or applied twice.

use super::fields::refusal;
use crate::replication::spool::quoted;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::{Reply, ReplyDecoder, encode_request};
use kevy_proto::time::Instant;
use kevy_replicate::psync::Offset;
use std::collections::BTreeMap;
use std::time::Duration;

/// Replication from the Redis halts if more JSON documents than this are waiting to be fetched again.
const MAX_SUSPECTS: usize = 4 << 20;
/// Replication from the Redis halts after this many failed fetches of documents in a row.
const MAX_FAILURES: u32 = 5;
/// The approximate total size of the documents in one fetch. A fetch is a `MULTI` of `DUMP`s, which blocks the Redis's other clients.
const BATCH_BYTES: usize = 1 << 20;
/// Smaller documents count as this size towards [`BATCH_BYTES`], which bounds the number of keys in a fetch.
const MIN_DOCUMENT_BYTES: usize = 256;
/// The least pause after a fetch that took all suspect documents, so that one fetch covers many writes.
const INTERVAL: Duration = Duration::from_millis(100);
/// While the Redis takes writes, a pause of this many times its duration follows each fetch, up to [`RETRY_DELAY`].
const PAUSE_FACTOR: u32 = 9;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the Redis may take to answer. Each [`BATCH_BYTES`] of documents add [`INTERVAL`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A database number and a key.
pub(crate) type KeyId = (u32, Vec<u8>);

/// The JSON documents that may differ from those on the upstream Redis (*suspects*), and the state of fetching them again.
#[derive(Debug, Default)]
pub(crate) struct Refetch {
    /// The size in bytes of each document to fetch, which is used to limit the size of a batch.
    suspects: BTreeMap<KeyId, usize>,
    /// The documents that were stored before the stream had reached them, because it was stopping. They are suspect again if it resumes.
    ahead: BTreeMap<KeyId, usize>,
    /// The keys of the current or last fetch.
    batch: Vec<KeyId>,
    /// The first suspect key that did not fit into `batch`. The next fetch starts there, so that every key gets its turn.
    cursor: Option<KeyId>,
    phase: Phase,
    began_at: Instant,
    next_at: Instant,
    /// The replication offset in the last answer.
    last_offset: u64,
    failures: u32,
    last_error: String,
    /// The last failure came from a Redis that is serving, and has not restarted with other data.
    is_refused: bool,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// A fetch was sent, and times out at this time. Replicated commands are not applied meanwhile, since they could pass the replication
    /// offset at which the documents are read.
    Asking(Instant),
    /// The `DUMP` payloads of `batch` at an offset. A key that has expired or was removed has none.
    Fetched(Offset, Vec<Option<Bytes>>),
    /// No fetch starts before [`Refetch::retry`].
    Suspended,
}

impl Refetch {
    pub(crate) fn add(&mut self, key: KeyId, memory_bytes: usize) {
        self.suspects
            .insert(key, memory_bytes.max(MIN_DOCUMENT_BYTES));
    }

    /// After a `RENAME`, `COPY` or `MOVE` of a document that must be fetched again from the Redis, marks the destination key for fetching
    /// too.
    pub(crate) fn copy_key(&mut self, from: (u32, &[u8]), to: (u32, &[u8])) {
        if let Some(bytes) = self.suspects.get(&(from.0, from.1.to_vec())) {
            self.add((to.0, to.1.to_vec()), *bytes);
        }
    }

    /// After `SWAPDB`, marks each key that must be fetched again in either database for fetching in both.
    pub(crate) fn swap_databases(&mut self, one: u32, other: u32) {
        for ((database, key), bytes) in self.suspects.clone() {
            if database == one || database == other {
                self.add((one + other - database, key), bytes);
            }
        }
    }

    pub(crate) fn suspects(&self) -> impl ExactSizeIterator<Item = &KeyId> {
        self.suspects.keys()
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.suspects.is_empty() && !matches!(self.phase, Phase::Suspended)
    }

    /// Stops fetching, but remembers the suspects.
    pub(super) fn suspend(&mut self) {
        self.phase = Phase::Suspended;
    }

    /// Forgets earlier failures, because the link stops or resumes.
    pub(super) fn retry(&mut self, now: Instant) {
        self.suspects.append(&mut self.ahead);
        (self.failures, self.next_at) = (0, now);
        if matches!(self.phase, Phase::Suspended) {
            self.phase = Phase::Idle;
        }
    }

    /// When the awaited answer is overdue; `None` if none is awaited.
    pub(super) fn answer_deadline(&self) -> Option<Instant> {
        if let Phase::Asking(until) = self.phase {
            Some(until)
        } else {
            None
        }
    }

    /// When [`Self::begin`] should be called next.
    pub(super) fn next_fetch(&self) -> Option<Instant> {
        (self.is_pending() && matches!(self.phase, Phase::Idle)).then_some(self.next_at)
    }

    /// Appends the transaction of the next fetch to `out`, and returns its number of requests.
    pub(super) fn begin(&mut self, now: Instant, out: &mut BytesMut) -> usize {
        assert!(self.next_fetch().is_some(), "only one fetch runs at a time");
        let (start, mut total_bytes) = (self.cursor.take().unwrap_or_default(), 0);
        let (mut count, mut selected) = (0, 0);
        let mut send = |words: &[&[u8]]| {
            encode_request(words.iter().copied(), out);
            count += 1;
        };
        self.batch.clear();
        self.began_at = now;
        send(&[b"MULTI"]);
        send(&[b"INFO", b"replication"]);
        for (id, bytes) in self
            .suspects
            .range(&start..)
            .chain(self.suspects.range(..&start))
        {
            if total_bytes >= BATCH_BYTES {
                self.cursor = Some(id.clone());
                break;
            }
            if id.0 != selected {
                selected = id.0;
                send(&[b"SELECT", selected.to_string().as_bytes()]);
            }
            send(&[b"DUMP", &id.1]);
            total_bytes += bytes;
            self.batch.push(id.clone());
        }
        send(&[b"EXEC"]);
        self.phase =
            Phase::Asking(now + ANSWER_TIMEOUT + INTERVAL * (total_bytes / BATCH_BYTES) as u32);
        count
    }

    /// Handles the Redis's replies to the requests of [`Self::begin`], or a connection error. `applied` is the replication offset that
    /// this node has reached, which must not be past the one at which the documents were read.
    pub(super) fn handle_answer(
        &mut self,
        answer: Result<&[u8], &str>,
        applied: Option<&Offset>,
        now: Instant,
    ) {
        if self.answer_deadline().is_none() {
            return;
        }
        match answer.map_err(str::to_owned).and_then(parse) {
            Ok((offset, payloads))
                if payloads.len() == self.batch.len()
                    && applied.is_some_and(|applied| {
                        applied.id == offset.id && applied.bytes <= offset.bytes
                    }) =>
            {
                let takes_writes =
                    std::mem::replace(&mut self.last_offset, offset.bytes) != offset.bytes;
                let least = if self.cursor.is_some() {
                    Duration::ZERO
                } else {
                    INTERVAL
                };
                let pause =
                    (now.saturating_since(self.began_at) * PAUSE_FACTOR).clamp(least, RETRY_DELAY);
                self.next_at = if takes_writes { now + pause } else { now };
                (self.phase, self.failures) = (Phase::Fetched(offset, payloads), 0);
            }
            other => {
                self.is_refused = match &other {
                    Ok((offset, _)) => applied.is_some_and(|applied| applied.id == offset.id),
                    Err(error) => {
                        answer.is_ok() && ![refusal(b"-BUSY"), refusal(b"-LOADING")].contains(error)
                    }
                };
                self.last_error = other
                    .err()
                    .unwrap_or("its answer does not match its stream".into());
                (self.phase, self.next_at) = (Phase::Idle, now + RETRY_DELAY);
                self.failures += 1;
            }
        }
    }

    /// Describes the suspects and why they cannot be fetched, if there are too many or no retry is left. While the link is stopping,
    /// the first failure is final.
    pub(super) fn failure(&self, is_stopping: bool) -> Option<String> {
        let ((_, first), count) = (self.suspects().next()?, self.suspects.len());
        let reason = if self.failures >= if is_stopping { 1 } else { MAX_FAILURES } {
            self.last_error.clone()
        } else if count > MAX_SUSPECTS && !is_stopping {
            format!("more than {MAX_SUSPECTS} are waiting")
        } else {
            return None;
        };
        Some(format!(
            "cannot fetch {count} JSON documents that may differ from the primary's, such as \"{}\": {reason}",
            quoted(first)
        ))
    }

    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// The Redis's replication offset at which the fetched documents were read, and at which they must replace the local ones.
    pub(super) fn fetched_at(&self) -> Option<u64> {
        if let Phase::Fetched(offset, _) = &self.phase {
            Some(offset.bytes)
        } else {
            None
        }
    }

    /// Returns the `DUMP` payloads of the fetched documents, and removes their keys from the set to fetch.
    pub(super) fn take_fetched(&mut self, applied: Option<&Offset>) -> Vec<(KeyId, Bytes)> {
        match std::mem::take(&mut self.phase) {
            Phase::Fetched(offset, payloads)
                if applied.is_some_and(|applied| applied.id == offset.id) =>
            {
                let is_ahead = applied.is_some_and(|applied| applied.bytes < offset.bytes);
                for key in &self.batch {
                    self.ahead
                        .extend(self.suspects.remove_entry(key).filter(|_| is_ahead));
                }
                let fetched = self.batch.drain(..).zip(payloads);
                fetched
                    .filter_map(|(key, payload)| Some((key, payload?)))
                    .collect()
            }
            // The Redis's replication id has changed since the fetch, so the offsets are not comparable. Drop the values. Their keys stay
            // in `suspects`, and are fetched again.
            Phase::Fetched(..) => Vec::new(),
            Phase::Idle | Phase::Asking(_) | Phase::Suspended => {
                unreachable!("the caller has checked `fetched_at`")
            }
        }
    }
}

/// Extracts the offset and the payloads from the reply to `EXEC`.
fn parse(mut replies: &[u8]) -> Result<(Offset, Vec<Option<Bytes>>), String> {
    const MALFORMED: &str = "its answer is malformed";
    let results = loop {
        match ReplyDecoder::new().decode(replies) {
            Ok(Some((Reply::Simple(_), length))) => replies = &replies[length..],
            Ok(Some((Reply::Array(results), _))) => break results,
            _ => return Err(refusal(replies)),
        }
    };
    let mut values = Vec::new();
    for result in results {
        if let Reply::Error(error) = result {
            return Err(refusal(&error));
        } else if result != Reply::OK {
            values.push(result.as_bytes().cloned());
        }
    }
    let mut values = values.into_iter();
    let info = values.next().flatten().ok_or(MALFORMED)?;
    let field = |name| crate::replication::asking::field(&info, name).ok_or(MALFORMED);
    let offset = Offset {
        id: field("master_replid")?.into(),
        bytes: field("master_repl_offset")?
            .parse()
            .map_err(|_| MALFORMED)?,
    };
    Ok((offset, values.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWER: &[u8] =
        b"+OK\r\n+QUEUED\r\n*2\r\n$37\r\nmaster_replid:a\r\nmaster_repl_offset:7\r\n$1\r\nv\r\n";

    fn offset(id: &str, bytes: u64) -> Offset {
        Offset {
            id: id.into(),
            bytes,
        }
    }

    fn fetch(refetch: &mut Refetch, answer: &[u8], applied: &Offset) {
        refetch.add((0, b"hot".into()), BATCH_BYTES);
        refetch.begin(Instant::default(), &mut BytesMut::new());
        refetch.handle_answer(Ok(answer), Some(applied), Instant::default());
    }

    #[test]
    fn a_document_that_was_stored_ahead_of_the_stream_is_fetched_again_if_the_stream_resumes() {
        let mut refetch = Refetch::default();
        fetch(&mut refetch, ANSWER, &offset("a", 5));
        assert_eq!(refetch.take_fetched(Some(&offset("a", 5))).len(), 1);
        assert!(!refetch.is_pending());
        refetch.retry(Instant::default());
        assert!(refetch.is_pending());
    }

    #[test]
    fn only_a_redis_that_serves_the_same_data_refuses_a_fetch() {
        for (answer, id, is_refused) in [
            (&b"-NOPERM\r\n"[..], "a", true),
            (ANSWER, "a", true),
            (ANSWER, "b", false),
            (b"-LOADING\r\n", "a", false),
        ] {
            let mut refetch = Refetch::default();
            fetch(&mut refetch, answer, &offset(id, u64::MAX));
            assert_eq!(refetch.is_refused(), is_refused);
        }
    }

    #[test]
    fn a_slow_fetch_delays_the_next_unless_the_redis_has_stopped_writing() {
        let (mut refetch, at) = (Refetch::default(), |ms| {
            Instant::default() + Duration::from_millis(ms)
        });
        for (began, next) in [(0, 500), (500, 550)] {
            refetch.add((0, b"key".into()), 0);
            refetch.begin(at(began), &mut BytesMut::new());
            refetch.handle_answer(Ok(ANSWER), Some(&offset("a", 7)), at(began + 50));
            refetch.take_fetched(Some(&offset("a", 7)));
            assert_eq!(refetch.next_at, at(next));
        }
    }

    #[test]
    fn a_json_key_that_constantly_needs_refetching_from_the_redis_primary_does_not_starve_other_keys()
     {
        let mut refetch = Refetch::default();
        refetch.add((0, b"rare".into()), BATCH_BYTES);
        for key in ["hot", "rare", "hot"] {
            fetch(&mut refetch, ANSWER, &offset("a", 5));
            assert_eq!(
                refetch.take_fetched(Some(&offset("a", 7))),
                [((0, key.into()), "v".into())]
            );
        }
        assert!(!refetch.is_pending());
    }

    #[test]
    fn json_values_fetched_before_the_redis_primary_changed_its_replication_id_are_fetched_again() {
        let mut refetch = Refetch::default();
        fetch(&mut refetch, ANSWER, &offset("a", 5));
        assert_eq!(refetch.take_fetched(Some(&offset("b", 7))), []);
        assert!(refetch.next_fetch().is_some());
    }

    #[test]
    fn fetching_json_from_the_redis_primary_fails_on_a_truncated_reply_an_old_offset_or_another_replid()
     {
        let truncated = (0..ANSWER.len()).map(|length| (&ANSWER[..length], offset("a", 7)));
        for (answer, applied) in
            truncated.chain([(ANSWER, offset("a", 8)), (ANSWER, offset("b", 7))])
        {
            let mut refetch = Refetch::default();
            fetch(&mut refetch, answer, &applied);
            assert!(refetch.fetched_at().is_none() && refetch.failure(true).is_some());
        }
    }
}

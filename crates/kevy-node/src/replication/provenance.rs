//! Remembers across restarts how the data of a server outside a group relates to the primary that its configuration names: it is a copy
//! of that primary, or the server was promoted since. It also remembers the successor of a primary that has given its role away.
//!
//! The record is the id of a branch without entries at the start of each logged history. So it is durable before the writes that it
//! protects, and no replica inherits it, because it is not in the history that they are sent.

use super::change::address;
use super::redis::by_client_port;
use super::requests::RoleRequest;
use super::upstream::Upstream;
use super::{Context, Replication};
use kevy_config::Settings;
use kevy_config::replication::CLIENT_PORT_SCHEME;
use kevy_proto::mutant;
use kevy_proto::replication::{History, HistoryId, Position};
use kevy_replicate::fingerprint;
use kevy_replicate::psync::Psync;

/// Tags in the low 32 bits of the record. Above them are three fingerprints: of a Redis process, and of two addresses.
const COPY: u32 = 0x434f_5059;
/// A copy whose Redis has lost the data. The process in the record is the one that was refused.
const KEPT: u32 = 0x4b45_5054;
const PROMOTED: u32 = 0x5052_4f4d;
/// A former primary. Above this tag is the fingerprint of the configured primary, and the successor's address follows in further ids.
const DEMOTED: u32 = 0x4445_4d4f;
/// A part of that address, which is padded with zeros.
const ADDRESS: u32 = 0x4144_4452;
const ADDRESS_PART_BYTES: usize = 12;
/// The longest name in the DNS, with a port.
const LONGEST_ADDRESS_BYTES: usize = 253 + ":65535".len();

/// The relation of the data to a primary, and the address of the configured one.
#[derive(Debug, Default)]
pub(super) struct Provenance {
    configured: Option<u32>,
    record: Option<Record>,
    /// The client address of the server that this one follows, if `FAILOVER` has made it a replica.
    successor: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    tag: u32,
    /// The Redis process that a copy came from, or 0.
    process: u32,
    /// The followed and the configured primary. The configuration of the next start may name either.
    servers: [u32; 2],
}

impl Record {
    fn of(id: HistoryId) -> Self {
        let word = |shift: u32| (id.0 >> shift) as u32;
        Self {
            tag: word(0),
            process: word(32),
            servers: [word(96), word(64)],
        }
    }

    fn id(self) -> HistoryId {
        let words = [self.servers[0], self.servers[1], self.process, self.tag];
        HistoryId(
            words
                .into_iter()
                .fold(0, |id, word| id << 32 | u128::from(word)),
        )
    }
}

fn address_fingerprint(upstream: &Upstream) -> u32 {
    fingerprint(&upstream.to_string())
}

/// The ids that record `successor` for a server whose configuration names the primary `configured`.
fn demotion_ids(successor: &str, configured: Option<u32>) -> impl Iterator<Item = HistoryId> {
    let head = u128::from(configured.unwrap_or(0)) << 32 | u128::from(DEMOTED);
    let parts = successor.as_bytes().chunks(ADDRESS_PART_BYTES).map(|part| {
        let mut bytes = u128::from(ADDRESS).to_be_bytes();
        bytes[..part.len()].copy_from_slice(part);
        u128::from_be_bytes(bytes)
    });
    std::iter::once(head).chain(parts).map(HistoryId)
}

/// Takes the ids of [`demotion_ids`] out of `history`. Returns the successor, unless the configuration has changed since.
fn take_successor(history: &mut History, configured: Option<u32>) -> Option<String> {
    let mut take = |tag: u32| history.take_prepended(|id| (id.0 as u32 == tag).then_some(id.0));
    let head = take(DEMOTED)?;
    let parts = std::iter::from_fn(|| take(ADDRESS));
    let bytes = parts.flat_map(|part| part.to_be_bytes().into_iter().take(ADDRESS_PART_BYTES));
    let successor = String::from_utf8(bytes.filter(|byte| *byte != 0).collect()).ok();
    successor.filter(|_| head >> 32 == configured.unwrap_or(0).into())
}

impl Provenance {
    /// Takes the record out of a position from the log. It is void if `settings` name another primary, or none, which is as deliberate
    /// as a `REPLICAOF`.
    pub(super) fn recover(mut position: Option<&mut Position>, settings: &Settings) -> Self {
        let upstream = settings.replication.upstream.as_deref();
        let configured = upstream
            .and_then(|text| by_client_port(text).or_else(|| Upstream::parse(text)))
            .map(|upstream| address_fingerprint(&upstream));
        let successor = (position.as_deref_mut())
            .and_then(|position| take_successor(&mut position.history, configured));
        let record = position.and_then(|Position { history, .. }| {
            let read =
                |id| Some(Record::of(id)).filter(|it| matches!(it.tag, COPY | KEPT | PROMOTED));
            // Release 0.2.1 recorded only a cut-over from a Redis, with the same addresses in the id of the newest branch.
            history.take_prepended(read).or_else(|| {
                let (tag, tip) = (PROMOTED, Record::of(history.tip()?.id));
                Some(Record { tag, ..tip })
            })
        });
        let is_valid = |record: &Record| match successor {
            Some(_) => record.tag != PROMOTED,
            None => configured.is_some_and(|it| record.servers.contains(&it)),
        };
        Self {
            configured,
            record: record.filter(is_valid),
            successor,
        }
    }

    /// The value that replaces `[replication] upstream` on a former primary.
    pub(super) fn successor(&self) -> Option<String> {
        let address = self.successor.as_ref()?;
        Some(format!("{CLIENT_PORT_SCHEME}{address}"))
    }

    pub(super) fn is_promoted(&self) -> bool {
        self.record.is_some_and(|record| record.tag == PROMOTED)
    }

    /// The Redis process, or 0, if the data is the copy of a primary.
    pub(super) fn origin(&self) -> Option<u32> {
        let record = self.record.filter(|record| record.tag != PROMOTED)?;
        Some(if record.tag == COPY {
            record.process
        } else {
            0
        })
    }

    /// The Redis process that was found to have lost the data.
    pub(super) fn refused(&self) -> Option<u32> {
        let kept = self.record.filter(|record| record.tag == KEPT)?;
        Some(kept.process)
    }

    /// Lets the next sync replace the data, as the operator has asked.
    pub(super) fn forget(&mut self) {
        self.record = None;
    }
}

/// Whether a server with these settings, whose log has `position`, starts as a primary although it is configured as a replica.
pub(crate) fn is_promoted(mut position: Position, settings: &Settings) -> bool {
    Provenance::recover(Some(&mut position), settings).is_promoted()
}

impl Replication {
    /// The position as the log and its snapshots store it. `None` while it is unknown.
    pub(crate) fn stored_position(&self) -> Option<Position> {
        let mut position = self.position()?;
        let Provenance {
            configured,
            record,
            successor,
        } = &self.provenance;
        let demotion = (successor.iter()).flat_map(|address| demotion_ids(address, *configured));
        let ids: Vec<_> = demotion.chain(record.map(Record::id)).collect();
        position.history.prepend(&ids);
        Some(position)
    }

    /// Notes that an operator has chosen a new primary, whose sync may replace the data. After `FAILOVER` the choice lasts across
    /// restarts, as the promotion of the other server does, and so does any later one.
    pub(super) fn note_chosen_primary(&mut self, cx: &mut Context<'_>) {
        self.provenance.forget();
        let address = match self.change().map(|change| &change.role_request) {
            Some(RoleRequest::FailOver { host, port, .. }) => address(host, *port),
            Some(RoleRequest::Follow { host, port }) if self.provenance.successor.is_some() => {
                address(host, *port)
            }
            Some(_) | None => return,
        };
        self.provenance.successor = (address.len() <= LONGEST_ADDRESS_BYTES).then_some(address);
        self.log_position(cx.env, cx.log);
    }

    /// Notes that the data is now a copy of the upstream. A group may drop unacknowledged writes in any failover, and its id protects
    /// its replicas from other servers, so its copies get no record.
    pub(super) fn note_copy(&mut self, is_member: bool) {
        let of_group = self.sink().and_then(kevy_replicate::Sink::upstream_group);
        if is_member || of_group.is_some() {
            self.provenance.forget();
        } else {
            self.record(COPY, self.psync().and_then(Psync::process).unwrap_or(0));
        }
    }

    /// Logs which Redis process has lost the data, because after a restart this replica no longer has the offset that shows the loss.
    pub(super) fn note_refusal(&mut self, cx: &mut Context<'_>) {
        let refused = self.psync().and_then(Psync::refused_process);
        if let Some(process) = refused.filter(|_| self.provenance.origin().is_some()) {
            self.record(KEPT, process);
            self.log_position(cx.env, cx.log);
        }
    }

    /// Notes that this replica is being promoted.
    pub(super) fn note_promotion(&mut self) {
        self.provenance.successor = None;
        self.record(PROMOTED, 0);
    }

    fn record(&mut self, tag: u32, process: u32) {
        let followed = self.upstream().map(address_fingerprint);
        self.provenance.record = followed.map(|followed| Record {
            tag,
            process,
            servers: [followed, self.provenance.configured.unwrap_or(followed)],
        });
    }

    /// Before a connection to a kevy: has the sink refuse a primary that lacks writes of the copy, unless there is nothing to lose.
    pub(super) fn protect_copy(&mut self, cx: &mut Context<'_>) {
        let is_kept = self.provenance.origin().is_some()
            && (cx.stores.may_hold_data()
                || !cx.scripts.library_effects().is_empty()
                || self.integrity.is_unloaded());
        mutant!(cx.env, AbandonedCopy, is_kept = false);
        let copy = is_kept.then(|| Position {
            history: self.history().clone(),
            offset: self.last_offset(),
        });
        if let Some(sink) = self.sink_mut() {
            sink.protect(copy);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::Epoch;

    fn position(tip: u128) -> Position {
        Position {
            history: History::begin(HistoryId(tip), Epoch(0), 3),
            offset: 9,
        }
    }

    fn following(upstream: &str) -> Settings {
        let mut settings = Settings::default();
        settings.replication.upstream = Some(upstream.into());
        settings
    }

    #[test]
    fn a_record_holds_for_the_followed_and_the_configured_primary_and_leaves_the_history() {
        let record = Record {
            tag: COPY,
            process: 7,
            servers: ["old:6379", "old:16004"].map(fingerprint),
        };
        for (upstream, origin) in [
            ("redis://old:6379", Some(7)),
            ("old:16004", Some(7)),
            ("redis://new:6379", None),
        ] {
            let mut stored = position(1);
            stored.history.prepend(&[record.id()]);
            let found = Provenance::recover(Some(&mut stored), &following(upstream));
            assert_eq!((found.origin(), stored), (origin, position(1)));
        }
    }

    #[test]
    fn a_successor_of_any_length_holds_until_the_configuration_changes() {
        for length in 1..=LONGEST_ADDRESS_BYTES {
            let address = "x".repeat(length);
            let mut stored = position(1);
            let ids: Vec<_> = demotion_ids(&address, None).collect();
            stored.history.prepend(&ids);
            for (settings, successor) in [
                (Settings::default(), Some(format!("redis://{address}"))),
                (following("redis://other:6379"), None),
            ] {
                let mut stored = stored.clone();
                let found = Provenance::recover(Some(&mut stored), &settings);
                assert_eq!((found.successor(), stored), (successor, position(1)));
            }
        }
    }

    #[test]
    fn a_cut_over_that_release_0_2_1_has_logged_still_holds() {
        let cut_over = position(0xec4b_3393 << 96 | 7);
        assert!(is_promoted(
            cut_over.clone(),
            &following("redis://old:6379")
        ));
        assert!(!is_promoted(cut_over, &following("redis://new:6379")));
    }
}

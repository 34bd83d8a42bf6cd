//! Tells why an effect was logged, from the effects that follow it.

use kevy_proto::log::{CAUSE_LABELS, LOAD_LABELS, Requests, is_label, split_effect};
use kevy_proto::resp::Args;

/// Why an effect was logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A client's command. Logs of releases up to 0.2.0 and of embedded stores also give this for all other causes.
    Command,
    /// The deadline of a key or of hash fields had passed.
    Expiry,
    /// The server had reached `maxmemory`.
    Eviction,
    /// A client's `RESTORE`.
    Restore,
    /// The effect deletes the destination of the `RENAME` that follows it, whether or not that key exists.
    Rename,
    /// The effect changes only this server's copy, as a step of a full sync does, or the removal of a scope that has moved away.
    Sync,
}

impl Cause {
    /// The name of the cause, unless it is a client.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Self::Expiry => Some(CAUSE_LABELS[0]),
            Self::Eviction => Some(CAUSE_LABELS[1]),
            Self::Command | Self::Restore | Self::Rename | Self::Sync => None,
        }
    }

    fn of_label(name: &[u8]) -> Option<Self> {
        let at = CAUSE_LABELS
            .iter()
            .position(|label| label.as_bytes() == name)?;
        Some([Self::Expiry, Self::Eviction, Self::Restore][at])
    }
}

/// Calls `visit` with each effect of an entry that is not a label, and with its cause.
///
/// # Panics
/// If an effect has no cause.
pub fn for_each_change(requests: &Requests<'_>, mut visit: impl FnMut(Args<'_>, Cause)) {
    let (mut causes, mut last_deleted) = (Vec::new(), None);
    let mut is_load = false;
    requests.for_each(|effect| {
        let (_, request) = split_effect(effect);
        let cause = if is_label(effect) {
            is_load |= LOAD_LABELS.contains(&request.at(3));
            Cause::of_label(request.at(3))
        } else {
            let deleted = (request.at(0) == b"DEL").then(|| request.at(1).to_vec());
            let before = std::mem::replace(&mut last_deleted, deleted);
            (request.at(0) == b"RENAME" && before.as_deref() == Some(request.at(2)))
                .then_some(Cause::Rename)
        };
        if let Some((cause, last @ Cause::Command)) = cause.zip(causes.last_mut()) {
            *last = cause;
        }
        causes.extend((!is_label(effect)).then_some(Cause::Command));
    });
    let mut causes = causes.into_iter();
    requests.for_each(|effect| {
        if !is_label(effect) {
            let cause = causes.next().expect("each effect has a cause");
            visit(effect, if is_load { Cause::Sync } else { cause });
        }
    });
}

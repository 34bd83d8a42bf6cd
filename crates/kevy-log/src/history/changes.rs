//! Reads the effects of an entry, each with its cause and with the command, transaction or script that has made it.

use kevy_proto::log::units::{Unit, Units};
use kevy_proto::log::{CAUSE_LABELS, Frame, LOAD_LABELS, Requests, is_label, split_effect};
use kevy_proto::resp::{Args, Span};
use std::ops::Range;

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
    /// A read has cached its result in the value, as `PFCOUNT` does.
    Read,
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
            Self::Command | Self::Restore | Self::Read | Self::Rename | Self::Sync => None,
        }
    }

    /// Whether the client of the effect's unit has asked for it. An expiry, an eviction or a cached count is logged with the next write,
    /// whose client has not.
    pub fn is_requested(self) -> bool {
        self.name().is_none() && self != Self::Read
    }

    fn of_label(name: &[u8]) -> Option<Self> {
        let at = CAUSE_LABELS
            .iter()
            .position(|label| label.as_bytes() == name)?;
        Some([Self::Expiry, Self::Eviction, Self::Restore][at])
    }
}

/// The effects of an entry, without its labels.
#[derive(Debug)]
pub struct Changes<'a> {
    bytes: &'a [u8],
    spans: Vec<Span>,
    /// The words of each effect, as a range of `spans`.
    effects: Vec<(Range<usize>, Cause, Unit<'a>)>,
    label: Option<Units<'a>>,
}

impl<'a> Changes<'a> {
    /// Reads an entry. If it has no label for its units, all effects are in one unit without a client.
    pub fn of(requests: &Requests<'a>) -> Self {
        let (bytes, label) = (requests.bytes(), Units::find(requests));
        let mut units = label.and_then(|it| it.of_requests()).into_iter().flatten();
        let mut changes = Self {
            bytes,
            spans: Vec::new(),
            effects: Vec::new(),
            label,
        };
        let mut is_load = false;
        requests.for_each(|effect| {
            if Units::is_label(effect) {
                return;
            }
            let (unit, (_, request)) = (units.next().unwrap_or_default(), split_effect(effect));
            // A label or a `RENAME` tells the cause of the effect before it.
            let cause = if is_label(effect) {
                is_load |= LOAD_LABELS.contains(&request.at(3));
                Cause::of_label(request.at(3))
            } else {
                let last = changes
                    .iter()
                    .next_back()
                    .map(|(it, ..)| split_effect(it).1);
                let follows_deletion =
                    last.is_some_and(|it| (it.at(0), it.at(1)) == (b"DEL", request.at(2)));
                (request.at(0) == b"RENAME" && follows_deletion).then_some(Cause::Rename)
            };
            if let Some((cause, (_, last @ Cause::Command, _))) =
                cause.zip(changes.effects.last_mut())
            {
                *last = cause;
            }
            if !is_label(effect) {
                changes.push(effect, unit);
            }
        });
        changes.set_sync(|_| is_load);
        changes
    }

    fn push(&mut self, effect: Args<'_>, unit: Unit<'a>) {
        let (first, base) = (self.spans.len(), self.bytes.as_ptr().addr());
        self.spans.extend(effect.iter().map(|word| Span {
            start: word.as_ptr().addr() - base,
            length: word.len(),
        }));
        let is_read = split_effect(effect).1.at(0) == b"PFCOUNT";
        let cause = if is_read { Cause::Read } else { Cause::Command };
        self.effects.push((first..self.spans.len(), cause, unit));
    }

    /// Gives the cause [`Cause::Sync`] to the effects that `is_of_sync` accepts.
    pub(super) fn set_sync(&mut self, is_of_sync: impl Fn(Args<'_>) -> bool) {
        for (words, cause, _) in &mut self.effects {
            if is_of_sync(Args::new(self.bytes, &self.spans[words.clone()])) {
                *cause = Cause::Sync;
            }
        }
    }

    /// The effects, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Args<'_>, Cause, Unit<'a>)> {
        (self.effects.iter()).map(|(words, cause, unit)| {
            (
                Args::new(self.bytes, &self.spans[words.clone()]),
                *cause,
                *unit,
            )
        })
    }

    /// The label that names the clients of the units.
    pub fn label(&self) -> Option<Units<'a>> {
        self.label
    }
}

/// Gives each unit of a frame its position. They count from the position of the frame.
#[derive(Debug)]
pub(super) struct Positions(Range<u64>);

impl Positions {
    pub(super) fn of(frame: &Frame<'_>) -> Self {
        Self(frame.position..frame.position + frame.len_bytes() as u64)
    }

    pub(super) fn next(&self) -> u64 {
        self.0.start
    }

    /// The positions of the units of the frame's next entry.
    pub(super) fn take(&mut self, requests: &Requests<'_>) -> Range<u64> {
        let units = Units::find(requests).and_then(|it| it.of_requests());
        let count = units
            .into_iter()
            .flatten()
            .map(|unit| unit.index)
            .max()
            .unwrap_or(0)
            + 1;
        // The last piece of a long entry may have fewer bytes than the entry has units. They then reach back into the piece before.
        let start = self.0.start.min(self.0.end.saturating_sub(count));
        self.0.start = start + count;
        start..self.0.start
    }
}

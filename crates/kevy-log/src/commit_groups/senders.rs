//! Remembers which client has caused each of a store's buffered writes.

use super::Client;
use kevy_proto::log::units::Run;
use std::ops::Range;
use std::sync::Arc;

/// The command that has caused some writes.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    /// The connection that has sent it.
    pub client: &'a Arc<Client>,
    /// Its name.
    pub command: &'static str,
    /// Tells the client's units apart. A unit needs that if it is a transaction, or writes to several stores.
    pub number: Option<u32>,
    /// It was sent between `MULTI` and `EXEC`.
    pub is_transaction: bool,
}

/// The senders of the first writes in a buffer. Any further writes are the server's own.
#[derive(Debug, Default)]
pub(super) struct Senders {
    runs: Vec<(Option<Arc<Client>>, Run<'static>)>,
    /// How many writes the runs cover.
    count: u64,
}

impl Senders {
    #[inline]
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Notes that the writes from the last noted one up to `end` come from `sender`.
    #[inline]
    pub(super) fn push(&mut self, sender: Sender<'_>, end: u64) {
        let each = end - std::mem::replace(&mut self.count, end);
        match self.runs.last_mut() {
            // A pipeline mostly repeats its command.
            Some((_, last))
                if sender.number.is_none()
                    && last.number.is_none()
                    && last.each == each
                    && last.client == sender.client.number()
                    && std::ptr::eq(last.command, sender.command) =>
            {
                last.units += 1;
            }
            _ => self.push_run(sender, each),
        }
    }

    #[inline(never)]
    fn push_run(&mut self, sender: Sender<'_>, each: u64) {
        let run = Run {
            client: sender.client.number(),
            command: sender.command,
            number: sender.number,
            is_transaction: sender.is_transaction,
            units: 1,
            each,
        };
        if !self.absorb(&run) {
            self.runs.push((Some(Arc::clone(sender.client)), run));
        }
    }

    #[inline]
    fn absorb(&mut self, run: &Run<'static>) -> bool {
        (self.runs.last_mut()).is_some_and(|(_, last)| last.absorb(run))
    }

    /// Takes the senders of another buffer, whose writes follow the `start` writes of this one.
    #[inline]
    pub(super) fn append(&mut self, other: &mut Self, start: u64) {
        if other.count == 0 {
            return;
        }
        if start > self.count {
            self.runs.push((None, Run::of_server(start - self.count)));
        }
        self.count = start + std::mem::take(&mut other.count);
        for (client, run) in other.runs.drain(..) {
            if !self.absorb(&run) {
                self.runs.push((client, run));
            }
        }
    }

    /// Passes the runs of the writes in `range` to `visit`. The range may divide only units that have a number.
    #[inline]
    pub(super) fn for_each(
        &self,
        range: Range<u64>,
        visit: &mut dyn FnMut(Option<&Client>, Run<'static>),
    ) {
        let mut end = 0;
        for (client, run) in &self.runs {
            let (start, mut run) = (end, *run);
            end += run.units * run.each;
            let count = end.min(range.end).saturating_sub(start.max(range.start));
            match run.number {
                _ if count == 0 => continue,
                _ if count == end - start => {}
                Some(_) => run.each = count,
                None => run.units = count / run.each,
            }
            visit(client.as_deref(), run);
        }
        if range.end > self.count.max(range.start) {
            visit(
                None,
                Run::of_server(range.end - self.count.max(range.start)),
            );
        }
    }

    /// Forgets all senders, and keeps an allocation of up to `kept_bytes`.
    #[inline]
    pub(super) fn clear(&mut self, kept_bytes: usize) {
        if self.runs.capacity() * size_of::<Run<'_>>() > kept_bytes {
            self.runs = Vec::new();
        }
        self.runs.clear();
        self.count = 0;
    }
}

//! One keyspace's access to the shared dictionaries.

use super::renewal::Turnover;
use super::{Class, Dictionaries, Training};
use kevy_engine::Keyspace;
use kevy_engine::compression::{Codec, Dictionary, Kind, Mode};
use std::sync::Arc;

/// A class gets its first dictionary after this many bytes of values. The eager mode of tests has few and short values, and needs less.
const LEAST_BYTES: u64 = 128 * 1024;
const EAGER_LEAST_BYTES: u64 = 8 * 1024;
/// A store reports its compressed values this many times within those bytes.
const REPORTS: u64 = 8;

#[derive(Debug)]
pub(crate) struct StoreCodec {
    shared: Arc<Dictionaries>,
    least_bytes: u64,
    /// The values of each class that are not reported yet, or `None` if this store has not compressed any.
    turnover: [Option<Turnover>; Class::COUNT],
    /// The training that this store collects samples for. Keys are spread by their hashes, so one store's values stand for all.
    collecting: Option<Training>,
}

impl StoreCodec {
    /// Sets the mode of `keyspace`, and gives it a codec if it has none.
    pub(crate) fn install(keyspace: &mut Keyspace, shared: &Arc<Dictionaries>, mode: Mode) {
        keyspace.set_compression(mode, || {
            shared.note_use();
            Box::new(Self {
                shared: Arc::clone(shared),
                least_bytes: match mode {
                    Mode::Eager => EAGER_LEAST_BYTES,
                    Mode::Off | Mode::RarelyUsed => LEAST_BYTES,
                },
                turnover: Default::default(),
                collecting: None,
            })
        });
    }

    /// Reports the turnover of a class, and begins to collect its samples if a training is due.
    fn report(&mut self, class: Class) {
        if let (None, Some(turnover)) = (&self.collecting, &mut self.turnover[class as usize]) {
            let new = std::mem::take(turnover);
            self.collecting = self.shared.note_turnover(class, new, self.least_bytes);
        }
    }
}

impl Codec for StoreCodec {
    fn compress(
        &mut self,
        kind: Kind,
        plain: &[u8],
        is_new: bool,
        out: &mut Vec<u8>,
    ) -> Arc<Dictionary> {
        let (class, start) = (Class::of(kind, plain), out.len());
        let dictionary = self.shared.compress(class, plain, is_new, out);
        let turnover = self.turnover[class as usize].get_or_insert_default();
        turnover.plain_bytes += plain.len() as u64;
        turnover.compressed_bytes += (out.len() - start) as u64;
        turnover.new_bytes += u64::from(is_new) * plain.len() as u64;
        if turnover.plain_bytes >= self.least_bytes / REPORTS {
            self.report(class);
        }
        dictionary
    }

    fn tend(&mut self) {
        // A training may have become due while the last one ran, with no value written since.
        Class::ALL.into_iter().for_each(|class| self.report(class));
    }

    fn generation(&self) -> u64 {
        self.shared.generation()
    }

    fn wanted_class(&self) -> Option<u8> {
        self.collecting.as_ref().map(|it| it.class as u8)
    }

    fn offer(&mut self, kind: Kind, plain: &[u8]) {
        if let Some(training) = &mut self.collecting
            && training.class == Class::of(kind, plain)
        {
            training.samples.add(plain);
            if training.samples.is_full() {
                self.end_samples();
            }
        }
    }

    fn end_samples(&mut self) {
        if let Some(training) = self.collecting.take() {
            self.shared.submit(training);
        }
    }

    fn hurry(&mut self) {
        self.shared.hurry();
    }
}

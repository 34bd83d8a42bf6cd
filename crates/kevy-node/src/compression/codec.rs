//! One keyspace's access to the shared dictionaries.

use super::renewal::Turnover;
use super::{Class, Dictionaries, Training};
use kevy_engine::Keyspace;
use kevy_engine::compression::{Codec, Dictionary, Kind, Mode};
use std::sync::Arc;

/// A class gets its first dictionary after this many bytes of values. The eager mode of tests has few and short values, and needs less.
const LEAST_WINDOW_BYTES: u64 = 128 * 1024;
const EAGER_WINDOW_BYTES: u64 = 8 * 1024;
/// A store reports its compressed values this many times in the shortest window.
const REPORTS_PER_WINDOW: u64 = 8;

#[derive(Debug)]
pub(crate) struct StoreCodec {
    shared: Arc<Dictionaries>,
    least_window_bytes: u64,
    /// The values of each class that are not reported yet.
    turnover: [Turnover; Class::COUNT],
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
                least_window_bytes: match mode {
                    Mode::Eager => EAGER_WINDOW_BYTES,
                    Mode::Off | Mode::RarelyUsed => LEAST_WINDOW_BYTES,
                },
                turnover: Default::default(),
                collecting: None,
            })
        });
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
        let dictionary = self.shared.compress(class, plain, out);
        let turnover = &mut self.turnover[class as usize];
        if is_new {
            turnover.plain_bytes += plain.len() as u64;
            turnover.compressed_bytes += (out.len() - start) as u64;
        }
        if turnover.plain_bytes >= self.least_window_bytes / REPORTS_PER_WINDOW
            && self.collecting.is_none()
        {
            let new = std::mem::take(turnover);
            self.collecting = (self.shared).note_turnover(class, new, self.least_window_bytes);
        }
        dictionary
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

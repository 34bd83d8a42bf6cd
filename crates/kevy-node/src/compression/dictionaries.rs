//! The dictionaries of a process, their training, and the figures of compression.

use super::Class;
use super::renewal::{Renewal, Turnover};
use super::zstandard::{Decoder, Encoder, Samples};
use crossbeam_utils::atomic::AtomicCell;
use kevy_elect::mark;
use kevy_engine::compression::{Dictionary, Expander, Totals};
use kevy_proto::time::Instant;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};
use std::time::Duration;

/// A new dictionary must make values at least this much smaller, since all of its class are compressed again.
const LEAST_GAIN: f64 = 0.05;
/// No dictionary is trained while this many are in use. An outdated one goes as soon as each store has scanned its keys.
const MOST_DICTIONARIES: usize = 32;
/// The workers get one training in this time.
const TRAINING_INTERVAL: Duration = Duration::from_secs(1);
/// One expansion in this many is timed.
const TIMED_EXPANSIONS: u32 = 16;

/// The locks are those of the standard library, because a keyspace must be unwind safe.
#[derive(Debug)]
pub(crate) struct Dictionaries {
    current: [RwLock<Current>; Class::COUNT],
    state: Mutex<State>,
    /// Counts the dictionaries that were replaced by better ones.
    generation: AtomicU64,
    has_trainings: AtomicBool,
    /// Held by a shard that trains because memory is short.
    hurrying: Mutex<()>,
    /// Changes only under the lock of `state`.
    reserve: AtomicCell<Reserve>,
    was_used: AtomicBool,
    meter: Arc<Meter>,
}

/// The stronger level of compression, which makes up for dictionaries that are a little worse than those before a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reserve {
    Held,
    /// The stores are compressing their values again at that level.
    InUse,
    Gone,
}

/// What a class compresses with.
#[derive(Debug)]
struct Current {
    encoder: Arc<Encoder>,
    /// Compresses the values again while the reserve is in use.
    strong_encoder: Option<Encoder>,
    dictionary: Arc<Dictionary>,
}

#[derive(Debug, Default)]
struct State {
    classes: [ClassState; Class::COUNT],
    /// The trainings that have their samples, and whether a worker has each.
    trainings: Vec<(Arc<Training>, bool)>,
    next_training: Instant,
    trained: u64,
}

#[derive(Debug, Default)]
struct ClassState {
    number: u8,
    renewal: Renewal,
    /// The class's dictionaries that may still be in use, and whether each was trained or stands for compression without one.
    dictionaries: Vec<(Weak<Dictionary>, bool)>,
    /// Alive from the decision to train until the end of that training.
    claim: Weak<()>,
    /// Whether no value used the current dictionary at the last look.
    was_unused: bool,
}

/// The samples for one class's next dictionary.
#[derive(Debug)]
pub(crate) struct Training {
    pub(super) class: Class,
    pub(super) samples: Samples,
    _claim: Arc<()>,
}

/// Measures the processor time of compression. A simulation has no clock.
#[derive(Debug, Default)]
struct Meter {
    clock: Option<fn() -> Instant>,
    nanos: AtomicU64,
    expansions: AtomicU64,
    busy_shards: AtomicU64,
}

/// The figures of `INFO`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) totals: Totals,
    pub(crate) dictionaries: usize,
    pub(crate) trainings: u64,
    pub(crate) expansions: u64,
    pub(crate) time: Duration,
    pub(crate) is_running: bool,
}

#[derive(Debug)]
struct MeteredDecoder(Decoder, Arc<Meter>);

impl Expander for MeteredDecoder {
    fn expand(&self, compressed: &[u8]) -> Vec<u8> {
        thread_local!(static COUNT: Cell<u32> = const { Cell::new(0) });
        mark!(value_is_expanded);
        // Timing only some keeps the shards from contending for the shared sum.
        COUNT.set((COUNT.get() + 1) % TIMED_EXPANSIONS);
        if COUNT.get() > 0 {
            return self.0.expand(compressed);
        }
        self.1.time(TIMED_EXPANSIONS, || self.0.expand(compressed))
    }
}

impl Meter {
    /// Runs `work`, and counts its duration `weight` times.
    fn time<T>(&self, weight: u32, work: impl FnOnce() -> T) -> T {
        let read = || self.clock.map(|clock| clock()).unwrap_or_default();
        let (began, result) = (read(), work());
        let took = read().saturating_since(began) * weight;
        self.nanos.fetch_add(took.as_nanos() as u64, SeqCst);
        result
    }
}

impl ClassState {
    fn add(&mut self, encoder: Arc<Encoder>, meter: &Arc<Meter>) -> Current {
        let decoder = MeteredDecoder(encoder.decoder(), Arc::clone(meter));
        let dictionary = Dictionary::new(self.number, decoder);
        self.dictionaries.retain(|(it, _)| it.strong_count() > 0);
        (self.dictionaries).push((Arc::downgrade(&dictionary), encoder.has_dictionary()));
        Current {
            encoder,
            strong_encoder: None,
            dictionary,
        }
    }

    fn totals(&self) -> Totals {
        let alive = self.dictionaries.iter().filter_map(|(it, _)| it.upgrade());
        alive.fold(Totals::default(), |sum, it| sum.plus(it.totals()))
    }
}

impl State {
    fn count_trained(&self) -> usize {
        let all = self.classes.iter().flat_map(|class| &class.dictionaries);
        all.filter(|(it, is_trained)| *is_trained && it.strong_count() > 0)
            .count()
    }
}

impl Dictionaries {
    pub(crate) fn new(clock: Option<fn() -> Instant>) -> Arc<Self> {
        let meter = Arc::new(Meter {
            clock,
            ..Meter::default()
        });
        let mut state = State::default();
        ((0..).zip(&mut state.classes)).for_each(|(number, class)| class.number = number);
        let none = |class: &mut ClassState| class.add(Arc::default(), &meter);
        Arc::new(Self {
            current: state.classes.each_mut().map(none).map(RwLock::new),
            state: Mutex::new(state),
            generation: AtomicU64::new(0),
            has_trainings: AtomicBool::new(false),
            hurrying: Mutex::new(()),
            reserve: AtomicCell::new(Reserve::Held),
            was_used: AtomicBool::new(false),
            meter,
        })
    }

    /// Poisoning is ignored here and below, because a panic ends the process.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read<T>(&self, class: usize, read: impl FnOnce(&Current) -> T) -> T {
        let current = self.current[class].read();
        read(&current.unwrap_or_else(PoisonError::into_inner))
    }

    fn replace(&self, class: usize, new: Current) -> Current {
        let current = self.current[class].write();
        std::mem::replace(&mut current.unwrap_or_else(PoisonError::into_inner), new)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    /// Whether a keyspace ever had a codec. Until then, the shards have nothing to look after.
    pub(crate) fn was_used(&self) -> bool {
        self.was_used.load(SeqCst)
    }

    pub(super) fn note_use(&self) {
        self.was_used.store(true, SeqCst);
    }

    pub(crate) fn has_values(&self) -> bool {
        self.was_used() && self.report().totals.values > 0
    }

    pub(super) fn compress(
        &self,
        class: Class,
        plain: &[u8],
        is_new: bool,
        out: &mut Vec<u8>,
    ) -> Arc<Dictionary> {
        self.read(class as usize, |current| {
            let strong = current.strong_encoder.as_ref().filter(|_| !is_new);
            let encoder = strong.unwrap_or(&current.encoder);
            self.meter.time(1, || encoder.compress(plain, out));
            Arc::clone(&current.dictionary)
        })
    }

    /// Counts newly compressed values. Returns an empty training if the caller must collect samples for it.
    pub(super) fn note_turnover(
        &self,
        class: Class,
        new: Turnover,
        least_bytes: u64,
    ) -> Option<Training> {
        let mut state = self.state();
        let has_room = state.count_trained() < MOST_DICTIONARIES;
        let of_class = &mut state.classes[class as usize];
        let stored_bytes = of_class.totals().stored_bytes;
        of_class.renewal.add(new);
        let may_train = has_room && of_class.claim.strong_count() == 0;
        (may_train && of_class.renewal.take_due(stored_bytes, least_bytes)).then(|| {
            let claim = Arc::new(());
            of_class.claim = Arc::downgrade(&claim);
            Training {
                class,
                samples: Samples::default(),
                _claim: claim,
            }
        })
    }

    pub(super) fn submit(&self, training: Training) {
        let mut state = self.state();
        state.trainings.push((Arc::new(training), false));
        self.has_trainings.store(true, SeqCst);
    }

    /// The next training for a worker, which must pass it to [`Dictionaries::train`].
    pub(crate) fn poll_training(&self, now: Instant) -> Option<Arc<Training>> {
        let mut state = self.has_trainings.load(SeqCst).then(|| self.state())?;
        let State {
            trainings,
            next_training,
            ..
        } = &mut *state;
        let (training, is_taken) = trainings.iter_mut().find(|(_, is_taken)| !is_taken)?;
        (now >= *next_training).then(|| {
            (*is_taken, *next_training) = (true, now + TRAINING_INTERVAL);
            Arc::clone(training)
        })
    }

    /// Runs a training that waits, even if a worker is at it: workers have a low priority, and may get no processor while the shards are
    /// busy. Other shards that are short of memory wait for the result.
    pub(crate) fn hurry(&self) {
        if !self.has_trainings.load(SeqCst) {
            return;
        }
        let _turn = self.hurrying.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = (self.state().trainings.first()).map(|(training, _)| Arc::clone(training));
        if let Some(training) = waiting {
            self.train(&training);
        }
    }

    pub(crate) fn reserve(&self) -> Reserve {
        self.reserve.load()
    }

    /// Puts the reserve to use, if it is held.
    pub(crate) fn use_reserve(&self) {
        self.change_reserve(|old| old == Reserve::Held, Reserve::InUse);
    }

    /// Holds the reserve for data that is being loaded, or gives it up. Either ends its use.
    pub(crate) fn hold_reserve(&self, is_held: bool) {
        let new = if is_held {
            Reserve::Held
        } else {
            Reserve::Gone
        };
        self.change_reserve(|old| old != new, new);
    }

    fn change_reserve(&self, applies_to: impl Fn(Reserve) -> bool, new: Reserve) {
        // The state changes last, so that other shards wait at the lock for the new generation.
        let applies = || applies_to(self.reserve());
        let Some(_state) = applies().then(|| self.state()).filter(|_| applies()) else {
            return;
        };
        let is_used = new == Reserve::InUse;
        for current in &self.current {
            let mut current = current.write().unwrap_or_else(PoisonError::into_inner);
            current.strong_encoder = is_used.then(|| current.encoder.stronger()).flatten();
            (current.dictionary).set_outdated(current.strong_encoder.is_some());
        }
        self.generation.fetch_add(is_used.into(), SeqCst);
        self.reserve.store(new);
    }

    /// Trains a dictionary, and makes it the current one of its class if it is clearly better.
    pub(crate) fn train(&self, training: &Arc<Training>) {
        let (class, samples) = (training.class as usize, &training.samples);
        let (better, part) = self.meter.time(1, || {
            let old = self.read(class, |current| Arc::clone(&current.encoder));
            let (old_part, new) = (samples.held_out_part(&old), samples.train());
            match (
                old_part,
                new.as_ref().and_then(|new| samples.held_out_part(new)),
            ) {
                (Some(old), Some(part)) if part < old * (1.0 - LEAST_GAIN) => (new, Some(part)),
                _ => (None, old_part),
            }
        });
        let mut state = self.state();
        let is_it = |(other, _): &(_, _)| Arc::ptr_eq(other, training);
        // A shard in a hurry and a worker may both have run the training. The first result counts.
        let Some(position) = state.trainings.iter().position(is_it) else {
            return;
        };
        state.trained += 1;
        let of_class = &mut state.classes[class];
        // A worker may still hold the training.
        of_class.claim = Weak::new();
        let class_bytes = of_class.totals().plain_bytes;
        (of_class.renewal).note_trained(better.is_some(), part, class_bytes);
        if let Some(encoder) = better {
            of_class.was_unused = false;
            let old = self.replace(class, of_class.add(Arc::new(encoder), &self.meter));
            old.dictionary.set_outdated(true);
            self.generation.fetch_add(1, SeqCst);
        }
        state.trainings.remove(position);
        (self.has_trainings).store(!state.trainings.is_empty(), SeqCst);
    }

    /// Drops the dictionaries that no value has used at this call and at the last, since they hold pieces of deleted values.
    pub(crate) fn drop_unused(&self) {
        let mut state = self.state();
        for (class, of_class) in state.classes.iter_mut().enumerate() {
            let is_trained = self.read(class, |current| current.encoder.has_dictionary());
            let is_unused = is_trained && of_class.totals().values == 0;
            if std::mem::replace(&mut of_class.was_unused, is_unused) && is_unused {
                of_class.renewal = Renewal::default();
                let none = of_class.add(Arc::default(), &self.meter);
                self.replace(class, none);
            }
        }
    }

    pub(crate) fn count_expansions(&self, count: u64) {
        self.meter.expansions.fetch_add(count, SeqCst);
    }

    /// Notes that a shard has begun to work off a backlog, or has finished.
    pub(crate) fn note_busy(&self, is_busy: bool) {
        let change = if is_busy { 1 } else { u64::MAX };
        self.meter.busy_shards.fetch_add(change, SeqCst);
    }

    pub(crate) fn report(&self) -> Report {
        let (state, meter) = (self.state(), &self.meter);
        let totals = state.classes.iter().map(ClassState::totals);
        Report {
            totals: totals.fold(Totals::default(), Totals::plus),
            dictionaries: state.count_trained(),
            trainings: state.trained,
            expansions: meter.expansions.load(SeqCst),
            time: Duration::from_nanos(meter.nanos.load(SeqCst)),
            is_running: meter.busy_shards.load(SeqCst) > 0 || !state.trainings.is_empty(),
        }
    }

    pub(crate) fn reset_stats(&self) {
        self.state().trained = 0;
        self.meter.expansions.store(0, SeqCst);
        self.meter.nanos.store(0, SeqCst);
    }
}

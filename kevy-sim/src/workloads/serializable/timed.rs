//! Scripts that use the clock and deadlines, and whose replies show the time at which they ran.

use crate::history::Operation;
use crate::reply::{Reply, Request, elements, request};
use crate::swarm::pick;
use kevy_proto::rng::Rng;

/// The deadline of the key `clock`, whose `PTTL` therefore tells the time: 2100-01-01.
const END_MILLIS: i64 = 4_102_444_800_000;
const MARK: &str = "--timed\n";

/// Lua expressions for the milliseconds until that deadline.
const BY_DEADLINE: &str = "redis.call('PTTL', KEYS[1])";
const BY_TIME: &str = "(function(time) return ARGV[3] - time[1] * 1000 - math.floor(time[2] / 1000) end)(redis.call('TIME'))";

/// The first letter of a key, and a call on it. `ARGV[1]` is a value, and `ARGV[2]` a short time.
const CALLS: &[(&str, &str)] = &[
    ("x", "'XADD', KEYS[2], '*', 'f', ARGV[1]"),
    ("x", "'XRANGE', KEYS[2], '-', '+'"),
    ("s", "'SET', KEYS[2], ARGV[1], 'PX', ARGV[2]"),
    ("s", "'PEXPIRE', KEYS[2], ARGV[2]"),
    ("s", "'INCR', KEYS[2]"),
    ("s", "'PTTL', KEYS[2]"),
    (
        "h",
        "'HSETEX', KEYS[2], 'PX', ARGV[2], 'FIELDS', 1, 'f', ARGV[1]",
    ),
    ("h", "'HINCRBY', KEYS[2], 'f', 1"),
    ("h", "'HINCRBY', KEYS[2], 'g', 1"),
    ("h", "'HPTTL', KEYS[2], 'FIELDS', 1, 'f'"),
];

/// Draws the scripts of one round.
pub(super) struct Timed {
    calls: Vec<(&'static str, &'static str)>,
    clocks: &'static [&'static str],
}

impl Timed {
    /// `TIME` is used only if the server's clock stands still during a command, as in a simulation.
    pub(super) fn new(rng: &mut Rng, may_call_time: bool) -> Self {
        let (letter, _) = pick(rng, CALLS);
        Self {
            calls: CALLS
                .iter()
                .copied()
                .filter(|call| call.0 == letter)
                .collect(),
            clocks: &[BY_DEADLINE, BY_TIME][..=usize::from(may_call_time)],
        }
    }

    pub(super) fn initial_write() -> Request {
        request(["SET", "clock", "1", "PXAT", &END_MILLIS.to_string()])
    }

    /// A script that reads the clock before or after its call on key number `index`.
    pub(super) fn script(&self, rng: &mut Rng, index: u64, value: u64) -> Request {
        let ((letter, call), clock) = (pick(rng, &self.calls), pick(rng, self.clocks));
        let source = if rng.below(2) == 0 {
            format!("{MARK}return {{{clock}, redis.call({call})}}")
        } else {
            format!("{MARK}local reply = redis.call({call}) return {{{clock}, reply}}")
        };
        let (key, millis) = (format!("{letter}{index}"), pick(rng, &[1, 3, 10, 50]));
        let values = [value as i64, millis, END_MILLIS].map(|number| number.to_string());
        let words = ["EVAL", &source, "2", "clock", &key];
        [request(words), request(values)].concat()
    }
}

/// The time in Unix milliseconds at which an operation has run, if it is such a script.
pub fn time_of(operation: &Operation) -> Option<i64> {
    let is_timed = operation.request.get(1)?.starts_with(MARK.as_bytes());
    match elements(operation.reply().filter(|_| is_timed)?)? {
        [Reply::Integer(left), ..] => Some(END_MILLIS - left),
        _ => None,
    }
}

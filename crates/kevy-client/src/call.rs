//! A command's arguments, together with the information needed to route it, time it out and retry it.

use std::time::Duration;

use kevy_proto::resp::{Args, RequestBuffer};

use crate::examples::run_example;
use crate::{KevyError, KevyResult};

/// The words and the bytes for which a new call has room, so that most calls never grow their buffers.
const USUAL_SIZE: (usize, usize) = (6, 120);

/// Whether a command changes anything.
///
/// ```
/// use kevy_client::{Access, Call};
///
/// assert_eq!(Call::read("GET").key(b"k").access(), Access::Read);
/// // Nothing is known of a command that is given as its words.
/// assert_eq!(Call::from_args(&["GET", "k"])?.access(), Access::Write);
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// A read. A replica may serve it, and it may be retried after a connection failure.
    Read,
    /// A write. Only the primary, or the writer of the key's prefix, serves it. It is never resent if it may have run.
    Write,
}

/// The key or channel that selects a command's shard.
#[derive(Clone, Debug)]
enum Key {
    Nothing,
    /// The argument at this position.
    At(usize),
    /// The argument at this position, which is a channel.
    Channel(usize),
    /// A key that need not be among the arguments.
    Given(Vec<u8>),
}

/// How long the server may take to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The timeout from the options.
    Usual,
    /// The timeout from the options, plus this time.
    Longer(Duration),
    /// No timeout.
    Forever,
    /// The timeout from the options, capped at this time.
    AtMost(Duration),
}

/// A command and its arguments. It also records which argument is the key and whether the command writes, so that clients can route it.
///
/// ```
/// use kevy_client::Call;
///
/// let call = Call::read("GETRANGE").key(b"user:42").number(0).number(-1);
/// assert_eq!(call.key_bytes(), Some(&b"user:42"[..]));
/// ```
#[derive(Clone, Debug)]
pub struct Call {
    request: RequestBuffer,
    key: Key,
    access: Access,
    wait: Wait,
    /// Why the call is invalid and must not be sent, if it is.
    refusal: Option<&'static str>,
}

impl Call {
    /// Starts a read-only command.
    #[doc = run_example!("assert_eq!(Call::read(\"GET\").key(b\"name\").access(), Access::Read);")]
    pub fn read(name: &str) -> Self {
        Self::new(name.as_bytes(), Access::Read, USUAL_SIZE)
    }

    /// Starts a command that may write.
    #[doc = run_example!("assert_eq!(Call::write(\"DEL\").key(b\"name\").access(), Access::Write);")]
    pub fn write(name: &str) -> Self {
        Self::new(name.as_bytes(), Access::Write, USUAL_SIZE)
    }

    fn new(name: &[u8], access: Access, (words, bytes): (usize, usize)) -> Self {
        let mut request = RequestBuffer::with_capacity(words, bytes);
        request.push(name);
        Self {
            request,
            key: Key::Nothing,
            access,
            wait: Wait::Usual,
            refusal: None,
        }
    }

    /// Builds a command from its name and arguments. The command is assumed to be a write, with its key as the first argument.
    ///
    /// # Errors
    ///
    /// [`KevyError::InvalidInput`] if `args` is empty.
    #[doc = run_example!("let call = Call::from_args(&[\"LPUSH\", \"queue\", \"first\"])?;
assert_eq!(call.key_bytes(), Some(&b\"queue\"[..]));")]
    pub fn from_args<A: AsRef<[u8]>>(args: &[A]) -> KevyResult<Self> {
        let Some((name, rest)) = args.split_first() else {
            return Err(KevyError::InvalidInput(
                "a command without words".to_owned(),
            ));
        };
        let bytes = args.iter().map(|arg| arg.as_ref().len()).sum();
        let mut call = Self::new(name.as_ref(), Access::Write, (args.len(), bytes));
        let publishes = |command: &&[u8]| name.as_ref().eq_ignore_ascii_case(command);
        if [&b"PUBLISH"[..], b"SPUBLISH"].iter().any(publishes) {
            call.key = Key::Channel(1);
        } else if !rest.is_empty() {
            call.key = Key::At(1);
        }
        rest.iter().for_each(|arg| call.request.push(arg.as_ref()));
        Ok(call)
    }

    /// Adds a key; the first one decides where the command goes.
    #[doc = run_example!("let call = Call::read(\"GET\").key(b\"name\");
assert_eq!(call.key_bytes(), Some(&b\"name\"[..]));")]
    #[must_use]
    pub fn key(mut self, key: &[u8]) -> Self {
        if matches!(self.key, Key::Nothing) {
            self.key = Key::At(self.request.args().len());
        }
        self.arg(key)
    }

    /// Adds a channel. It selects the shard, but unlike a key it does not select the server.
    #[must_use]
    pub(crate) fn channel(mut self, channel: &[u8]) -> Self {
        self.key = Key::Channel(self.request.args().len());
        self.arg(channel)
    }

    /// Adds keys.
    #[doc = run_example!("let call = Call::read(\"MGET\").keys(&[b\"a\", b\"b\"]);
assert_eq!((call.words().len(), call.key_bytes()), (3, Some(&b\"a\"[..])));")]
    #[must_use]
    pub fn keys(self, keys: &[&[u8]]) -> Self {
        keys.iter().fold(self, |call, key| call.key(key))
    }

    /// Adds an argument that is not a key.
    #[doc = run_example!("let call = Call::write(\"SET\").key(b\"name\").arg(\"Alice\");
assert_eq!(call.words().at(2), b\"Alice\");")]
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.request.push(arg.as_ref());
        self
    }

    /// Adds arguments that are not keys.
    #[doc = run_example!("let call = Call::write(\"SADD\").key(b\"tags\").args(&[b\"red\", b\"blue\"]);
assert_eq!(call.words().at(3), b\"blue\");")]
    #[must_use]
    pub fn args(self, args: &[&[u8]]) -> Self {
        args.iter().fold(self, Self::arg)
    }

    /// Adds an integer.
    #[doc = run_example!("let call = Call::write(\"INCRBY\").key(b\"n\").number(-1);
assert_eq!(call.words().at(2), b\"-1\");")]
    #[must_use]
    pub fn number(self, number: i64) -> Self {
        self.arg(number.to_string())
    }

    /// Adds a count.
    #[doc = run_example!("let call = Call::read(\"SRANDMEMBER\").key(b\"tags\").count(2);
assert_eq!(call.words().at(2), b\"2\");")]
    #[must_use]
    pub fn count(self, count: usize) -> Self {
        self.arg(count.to_string())
    }

    /// Adds a floating point number.
    #[doc = run_example!("let call = Call::write(\"INCRBYFLOAT\").key(b\"balance\").float(2.5);
assert_eq!(call.words().at(2), b\"2.5\");")]
    #[must_use]
    pub fn float(self, number: f64) -> Self {
        self.arg(number.to_string())
    }

    /// Adds a duration in milliseconds. The minimum is 1, because commands interpret 0 as "never" or "now".
    #[doc = run_example!("let call = Call::write(\"PEXPIRE\").key(b\"session\").milliseconds(Duration::from_secs(1));
assert_eq!(call.words().at(2), b\"1000\");")]
    #[must_use]
    pub fn milliseconds(self, time: Duration) -> Self {
        self.arg(time.as_millis().max(1).to_string())
    }

    /// Adds the timeout argument of a blocking command, in seconds, and extends the reply timeout by the same amount. `None`
    /// waits forever. A zero duration makes the call invalid, because the server would interpret it as "forever".
    #[must_use]
    pub(crate) fn blocking_for(mut self, limit: Option<Duration>) -> Self {
        self.wait = limit.map_or(Wait::Forever, Wait::Longer);
        if limit.is_some_and(|limit| limit.is_zero()) {
            self.refusal = Some("a blocking pop with a time limit of 0; None waits for ever");
        }
        let milliseconds = limit.map_or(0, |limit| limit.as_millis().max(1));
        self.arg(format!(
            "{}.{:03}",
            milliseconds / 1000,
            milliseconds % 1000
        ))
    }

    /// Routes the command by `key`, regardless of its arguments.
    ///
    /// ```
    /// use kevy_client::Call;
    ///
    /// let script = Call::write("EVAL").arg("return redis.call('get', KEYS[1])").count(1).arg("k");
    /// assert_eq!(script.key_bytes(), None);
    /// assert_eq!(script.routed_by(b"k").key_bytes(), Some(&b"k"[..]));
    /// ```
    #[must_use]
    pub fn routed_by(mut self, key: &[u8]) -> Self {
        self.key = Key::Given(key.to_vec());
        self
    }

    /// Lets the command go to any shard, regardless of its arguments.
    #[doc = run_example!("assert_eq!(Call::from_args(&[\"SCRIPT\", \"EXISTS\"])?.unrouted().key_bytes(), None);")]
    #[must_use]
    pub fn unrouted(mut self) -> Self {
        self.key = Key::Nothing;
        self
    }

    /// The first key, if there is one.
    #[doc = run_example!("assert_eq!(Call::read(\"PING\").key_bytes(), None);")]
    pub fn key_bytes(&self) -> Option<&[u8]> {
        match &self.key {
            Key::Nothing | Key::Channel(_) => None,
            Key::At(position) => self.request.args().get(*position),
            Key::Given(key) => Some(key),
        }
    }

    /// Returns the bytes that are hashed to select the shard: the first key, or the channel.
    pub(crate) fn slot_bytes(&self) -> Option<&[u8]> {
        match &self.key {
            Key::Channel(position) => self.request.args().get(*position),
            Key::Nothing | Key::At(_) | Key::Given(_) => self.key_bytes(),
        }
    }

    /// The command's name, followed by its arguments.
    #[doc = run_example!("let call = Call::read(\"GET\").key(b\"name\");
assert_eq!(call.words().at(0), b\"GET\");")]
    pub fn words(&self) -> Args<'_> {
        self.request.args()
    }

    /// Whether the command reads or writes.
    #[doc = run_example!("assert_eq!(Call::read(\"GET\").access(), Access::Read);")]
    pub fn access(&self) -> Access {
        self.access
    }

    /// Whether the command is called `name`, ignoring case.
    pub(crate) fn is(&self, name: &str) -> bool {
        self.words().at(0).eq_ignore_ascii_case(name.as_bytes())
    }

    /// Caps the reply timeout at `limit`, if one is given.
    #[must_use]
    pub(crate) fn within(mut self, limit: Option<Duration>) -> Self {
        self.wait = limit.map_or(self.wait, Wait::AtMost);
        self
    }

    /// Adds `more` to the timeout, for a command whose arguments make the server wait.
    pub(crate) fn waiting_longer(mut self, more: Duration) -> Self {
        self.wait = Wait::Longer(more);
        self
    }

    /// Returns an error if the call is invalid and must not be sent.
    pub(crate) fn check(&self) -> KevyResult<()> {
        match self.refusal {
            Some(reason) => Err(KevyError::InvalidInput(reason.to_owned())),
            None => Ok(()),
        }
    }

    pub(crate) fn wait(&self) -> Wait {
        self.wait
    }

    /// The approximate size of the encoded request.
    pub(crate) fn len_bytes(&self) -> usize {
        self.request.len_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_timeouts_are_sent_in_seconds_and_never_rounded_to_zero() {
        for (limit, text) in [
            (None, "0.000"),
            (Some(Duration::from_micros(1)), "0.001"),
            (Some(Duration::from_millis(61_250)), "61.250"),
        ] {
            let call = Call::write("BLPOP").key(b"k").blocking_for(limit);
            assert_eq!(call.words().at(2), text.as_bytes());
        }
        let never = Call::write("BLPOP").blocking_for(Some(Duration::ZERO));
        assert!(matches!(never.check(), Err(KevyError::InvalidInput(_))));
    }

    #[test]
    fn a_call_is_routed_by_its_first_key_or_its_channel() {
        let call = Call::write("ZINTERCARD").count(2).keys(&[b"a", b"b"]);
        assert_eq!(call.key_bytes(), Some(&b"a"[..]));
        assert_eq!(Call::from_args(&["PING"]).unwrap().key_bytes(), None);
        let publish = Call::write("PUBLISH").channel(b"c").arg("m");
        for call in [publish, Call::from_args(&["publish", "c", "m"]).unwrap()] {
            assert_eq!(call.key_bytes(), None);
            assert_eq!(call.slot_bytes(), Some(&b"c"[..]));
        }
        assert!(Call::from_args::<&str>(&[]).is_err());
    }
}

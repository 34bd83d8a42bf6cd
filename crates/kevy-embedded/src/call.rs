//! A builder for commands.

use crate::{KevyError, KevyResult};
use kevy_proto::resp::{Args, RequestBuffer};
use std::time::Duration;

/// The words and the bytes for which a new call has room, so that most calls never grow their buffers.
const USUAL_SIZE: (usize, usize) = (6, 120);

/// A command with its arguments. Use it for commands that have no typed method.
///
/// ```
/// use kevy_embedded::{Call, Config, Store};
///
/// let store = Store::open(Config::default())?;
/// store.set(b"user:42", b"alice")?;
/// let call = Call::new("GETRANGE").arg(b"user:42").number(0).number(1);
/// let start: Vec<u8> = store.call(&call)?;
/// assert_eq!(start, b"al");
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Call {
    request: RequestBuffer,
    /// Why the call is invalid and must not run, if it is.
    refusal: Option<&'static str>,
}

impl Call {
    /// A command without arguments yet.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::new("PING");
    /// assert_eq!(call.words().len(), 1);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn new(name: &str) -> Self {
        Self::with_room(USUAL_SIZE).arg(name)
    }

    fn with_room((words, bytes): (usize, usize)) -> Self {
        Self {
            request: RequestBuffer::with_capacity(words, bytes),
            refusal: None,
        }
    }

    /// Builds a command from its name and arguments.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::from_args(&["GET", "k"])?;
    /// assert_eq!(call.words().at(1), b"k");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`] if `args` is empty.
    pub fn from_args<A: AsRef<[u8]>>(args: &[A]) -> KevyResult<Self> {
        if args.is_empty() {
            return Err(KevyError::InvalidInput("the command is empty".to_owned()));
        }
        let bytes = args.iter().map(|arg| arg.as_ref().len()).sum();
        let mut call = Self::with_room((args.len(), bytes));
        args.iter().for_each(|arg| call.request.push(arg.as_ref()));
        Ok(call)
    }

    /// Adds an argument.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::new("GET").arg("k");
    /// assert_eq!(call.words().at(1), b"k");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.request.push(arg.as_ref());
        self
    }

    /// Adds arguments.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::new("DEL").args(&[b"a", b"b"]);
    /// assert_eq!(call.words().len(), 3);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn args(self, args: &[&[u8]]) -> Self {
        args.iter().fold(self, Self::arg)
    }

    /// Adds an integer.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// assert_eq!(Call::new("INCRBY").arg("k").number(-5).words().at(2), b"-5");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn number(self, number: i64) -> Self {
        self.arg(number.to_string())
    }

    /// Adds a count.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// assert_eq!(Call::new("LPOP").arg("k").count(3).words().at(2), b"3");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn count(self, count: usize) -> Self {
        self.arg(count.to_string())
    }

    /// Adds a floating point number.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// assert_eq!(Call::new("INCRBYFLOAT").arg("k").float(1.5).words().at(2), b"1.5");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn float(self, number: f64) -> Self {
        self.arg(number.to_string())
    }

    /// Adds a duration in milliseconds. The minimum is 1, because commands interpret 0 as "never" or "now".
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::new("PEXPIRE").arg("k").milliseconds(std::time::Duration::from_secs(2));
    /// assert_eq!(call.words().at(2), b"2000");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn milliseconds(self, time: Duration) -> Self {
        self.arg(time.as_millis().max(1).to_string())
    }

    /// Adds the time limit of a blocking command in seconds.
    #[must_use]
    pub(crate) fn blocking_for(mut self, limit: Option<Duration>) -> Self {
        if limit.is_some_and(|limit| limit.is_zero()) {
            self.refusal = Some("the timeout is 0; pass None to block indefinitely");
        }
        let milliseconds = limit.map_or(0, |limit| limit.as_millis().max(1));
        self.arg(format!(
            "{}.{:03}",
            milliseconds / 1000,
            milliseconds % 1000
        ))
    }

    /// Adds `BLOCK` and a timeout of at least one millisecond, for `XREAD` and `XREADGROUP`. `None` becomes 0, which waits forever.
    #[must_use]
    pub(crate) fn block(self, limit: Option<Duration>) -> Self {
        let milliseconds = limit.map_or(0, |limit| limit.as_millis().max(1));
        self.arg("BLOCK").arg(milliseconds.to_string())
    }

    /// The command's name, followed by its arguments.
    ///
    /// ```
    /// use kevy_embedded::{Call};
    ///
    /// let call = Call::new("GET").arg("k");
    /// let words: Vec<&[u8]> = call.words().iter().collect();
    /// assert_eq!(words, [&b"GET"[..], b"k"]);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn words(&self) -> Args<'_> {
        self.request.args()
    }

    /// Returns an error if the call is invalid and must not run.
    pub(crate) fn check(&self) -> KevyResult<()> {
        match self.refusal {
            Some(reason) => Err(KevyError::InvalidInput(reason.to_owned())),
            None => Ok(()),
        }
    }
}

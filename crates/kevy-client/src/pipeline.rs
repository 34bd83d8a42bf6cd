//! Commands that are sent without waiting for each other's replies.
//!
//! Commands are sent in batches, called windows, of up to [`WINDOW_BYTES`]. Each window's replies are read before the
//! next window is sent. So client and server never deadlock on full socket buffers, however long the pipeline is.

use crate::examples::run_example;
use crate::{Call, KevyResult};

/// The maximum size of the requests that a pipeline has in flight. A larger request is sent alone.
#[doc = run_example!("assert_eq!(WINDOW_BYTES, 65_536);")]
pub const WINDOW_BYTES: usize = 64 * 1024;

/// Commands to be sent together, in order.
///
/// ```
/// use kevy_client::Pipeline;
///
/// let mut pipeline = Pipeline::new();
/// pipeline.cmd(&["SET", "a", "1"]).cmd(&["INCR", "a"]);
/// assert_eq!(pipeline.len(), 2);
/// ```
#[derive(Debug, Default)]
pub struct Pipeline {
    calls: Vec<Call>,
    /// The error of the first invalid command.
    mistake: Option<crate::KevyError>,
}

impl Pipeline {
    /// Creates an empty pipeline.
    #[doc = run_example!("assert!(Pipeline::new().is_empty());")]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a command, given as its name and arguments. A cluster client treats the first argument as the key.
    #[doc = run_example!("let mut pipeline = Pipeline::new();
pipeline.cmd(&[\"SET\", \"a\", \"1\"]).cmd(&[\"INCR\", \"a\"]);
assert_eq!(pipeline.len(), 2);")]
    pub fn cmd<A: AsRef<[u8]>>(&mut self, words: &[A]) -> &mut Self {
        match Call::from_args(words) {
            Ok(call) => self.calls.push(call),
            Err(error) => self.mistake = self.mistake.take().or(Some(error)),
        }
        self
    }

    /// Adds a [`Call`], which specifies its own routing key.
    #[doc = run_example!("let mut pipeline = Pipeline::new();
pipeline.call(Call::write(\"INCR\").key(b\"a\"));
assert_eq!(pipeline.len(), 1);")]
    pub fn call(&mut self, call: Call) -> &mut Self {
        self.calls.push(call);
        self
    }

    /// The number of commands in the pipeline.
    #[doc = run_example!("assert_eq!(Pipeline::new().len(), 0);")]
    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether the pipeline has no commands.
    #[doc = run_example!("assert!(Pipeline::new().is_empty());")]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the commands that `fill` adds to a new pipeline.
    pub(crate) fn filled(fill: impl FnOnce(&mut Self)) -> KevyResult<Vec<Call>> {
        let mut pipeline = Self::new();
        fill(&mut pipeline);
        pipeline.into_calls()
    }

    /// Returns the commands, or an error if any of them is invalid.
    pub(crate) fn into_calls(self) -> KevyResult<Vec<Call>> {
        match self.mistake {
            Some(error) => Err(error),
            None => self
                .calls
                .iter()
                .try_for_each(Call::check)
                .map(|()| self.calls),
        }
    }
}

/// Returns how many of the leading `calls` fit in [`WINDOW_BYTES`]. The result is at least 1 unless `calls` is empty.
pub(crate) fn window<C: std::borrow::Borrow<Call>>(calls: &[C]) -> usize {
    let mut bytes = 0;
    let fitting = calls.iter().take_while(|call| {
        bytes += (*call).borrow().len_bytes();
        bytes <= WINDOW_BYTES
    });
    fitting.count().max(1).min(calls.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_batch_holds_as_many_commands_as_fit_and_at_least_one() {
        let small = Call::write("SET").key(b"k").arg("v");
        let large = Call::write("SET").key(b"k").arg("v".repeat(WINDOW_BYTES));
        assert_eq!(window::<Call>(&[]), 0);
        assert_eq!(window(std::slice::from_ref(&large)), 1);
        assert_eq!(window(&[small.clone(), small.clone(), large]), 2);
        let many = vec![small.clone(); WINDOW_BYTES];
        assert!((1..=WINDOW_BYTES / small.len_bytes()).contains(&window(&many)));
    }

    #[test]
    fn an_empty_command_fails_the_pipeline() {
        let filled = Pipeline::filled(|p| {
            p.cmd::<&str>(&[]).cmd(&["PING"]);
        });
        assert!(filled.is_err());
    }
}

//! What a reader of the change feed asks for.

use crate::Options;
use crate::examples::run_example;
use std::time::Duration;

/// The options of a [`ChangeReader`](crate::ChangeReader).
#[doc = run_example!("let options = ChangeOptions::default().with_prefix(b\"user:\").with_values();
assert!(options.wants_values);")]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ChangeOptions {
    /// The prefixes of the keys whose changes are wanted. Without any, all keys are.
    pub prefixes: Vec<Vec<u8>>,
    /// Whether each event has its key's value in place of an effect.
    pub wants_values: bool,
    /// For how long the reader tries the members in turn before it returns the last error. Default: 30 s.
    pub retry_for: Duration,
    /// The options of each connection. The default timeout is 5 s, so that the reader soon leaves a member that has stopped answering.
    pub connection: Options,
}

impl Default for ChangeOptions {
    fn default() -> Self {
        Self {
            prefixes: Vec::new(),
            wants_values: false,
            retry_for: Duration::from_secs(30),
            connection: Options::default().with_timeout(Some(Duration::from_secs(5))),
        }
    }
}

impl ChangeOptions {
    /// Adds a prefix.
    #[doc = run_example!("assert_eq!(ChangeOptions::default().with_prefix(b\"a:\").with_prefix(b\"b:\").prefixes.len(), 2);")]
    #[must_use]
    pub fn with_prefix(mut self, prefix: &[u8]) -> Self {
        self.prefixes.push(prefix.to_vec());
        self
    }

    /// Asks for values in place of effects.
    #[doc = run_example!("assert!(ChangeOptions::default().with_values().wants_values);")]
    #[must_use]
    pub fn with_values(mut self) -> Self {
        self.wants_values = true;
        self
    }
}

//! The retry and timeout options of a cluster client.

use std::time::Duration;

use crate::Options;
use crate::examples::run_example;

/// The options of a [`crate::ClusterClient`]. Every kind of retry has a limit.
///
/// ```
/// use kevy_client::{ClusterOptions, Options};
/// use std::time::Duration;
///
/// let options = ClusterOptions::default()
///     .with_connection(Options::default().with_resp3())
///     .with_pauses(Duration::from_millis(100), 10)
///     .with_backoff(Duration::from_millis(5), Duration::from_millis(500), 20);
/// assert_eq!((options.max_redirects, options.max_pauses, options.max_failures), (16, 10, 20));
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterOptions {
    /// The options for each connection.
    pub connection: Options,
    /// How many redirects (`MOVED`, `ASK`, `MISDIRECTED`) one command follows before the client returns the error reply. Default: 16.
    pub max_redirects: u32,
    /// How many times one command waits and retries (after `QUIESCED`, `TRYAGAIN`, `CLUSTERDOWN` or `LOADING`) before the client returns
    /// the error reply. It also limits the wait for a new primary while other members answer. Default: 100, which outlasts an election.
    pub max_pauses: u32,
    /// The length of each pause. Random jitter shortens it by up to half. Default: 200 ms.
    pub pause: Duration,
    /// How many times one command is retried after connection failures. The client then returns the error or,
    /// if other members answer, waits for one of them to take over. Default: 8.
    pub max_failures: u32,
    /// The approximate delay after the first connection failure. It doubles with each further failure. Default: 10 ms.
    pub min_backoff: Duration,
    /// The maximum delay after a connection failure. Default: 1 s.
    pub max_backoff: Duration,
    /// The connect and reply timeout for topology requests and liveness checks. Shorter timeouts in
    /// `connection` still apply. Default: 1 s.
    pub probe_timeout: Duration,
    /// The age at which the topology is refreshed before the next command, or `None` for no limit. This is
    /// how the client discovers replicas that were down at the last refresh. Default: 30 s.
    pub refresh_interval: Option<Duration>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            connection: Options::default(),
            max_redirects: 16,
            max_pauses: 100,
            pause: Duration::from_millis(200),
            max_failures: 8,
            min_backoff: Duration::from_millis(10),
            max_backoff: Duration::from_secs(1),
            probe_timeout: Duration::from_secs(1),
            refresh_interval: Some(Duration::from_secs(30)),
        }
    }
}

impl ClusterOptions {
    /// Sets the options for each connection.
    #[doc = run_example!("let options = ClusterOptions::default().with_connection(Options::default().with_resp3());
assert!(options.connection.resp3);")]
    #[must_use]
    pub fn with_connection(mut self, options: Options) -> Self {
        self.connection = options;
        self
    }

    /// Sets the length and the maximum number of the pauses that a command makes while the cluster is unavailable.
    #[doc = run_example!("assert_eq!(ClusterOptions::default().with_pauses(Duration::from_millis(50), 10).max_pauses, 10);")]
    #[must_use]
    pub fn with_pauses(mut self, pause: Duration, max_pauses: u32) -> Self {
        self.pause = pause;
        self.max_pauses = max_pauses;
        self
    }

    /// Sets how long to wait for a node's reply to a topology request before asking another node.
    #[doc = run_example!("let options = ClusterOptions::default().with_probe_timeout(Duration::from_secs(3));
assert_eq!(options.probe_timeout, Duration::from_secs(3));")]
    #[must_use]
    pub fn with_probe_timeout(mut self, timeout: Duration) -> Self {
        self.probe_timeout = timeout;
        self
    }

    /// Sets the maximum age of the cached topology. With `None`, it is refreshed only after a failure or a redirect.
    #[doc = run_example!("assert_eq!(ClusterOptions::default().with_refresh_interval(None).refresh_interval, None);")]
    #[must_use]
    pub fn with_refresh_interval(mut self, interval: Option<Duration>) -> Self {
        self.refresh_interval = interval;
        self
    }

    /// Sets the range of the delay after a connection failure, and the maximum number of retries.
    #[doc = run_example!("let options = ClusterOptions::default().with_backoff(Duration::from_millis(5), Duration::from_secs(1), 4);
assert_eq!(options.max_failures, 4);")]
    #[must_use]
    pub fn with_backoff(mut self, min: Duration, max: Duration, max_failures: u32) -> Self {
        self.min_backoff = min;
        self.max_backoff = max;
        self.max_failures = max_failures;
        self
    }
}

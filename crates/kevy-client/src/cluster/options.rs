//! The retry and timeout options of a cluster client.

use std::time::Duration;

use crate::Options;
use crate::examples::run_example;

/// What a [`crate::ClusterClient`] is opened with. Every way of trying again has its bound.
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
    /// What its connections are opened with.
    pub connection: Options,
    /// How many times one command is sent elsewhere (`MOVED`, `ASK`, `MISDIRECTED`) before the client gives the error
    /// reply. 16.
    pub max_redirects: u32,
    /// How many times one command waits (`QUIESCED`, `TRYAGAIN`, `CLUSTERDOWN`, `LOADING`) before the client gives the
    /// error reply; also for another primary, while other members answer. 100, which outlasts an election.
    pub max_pauses: u32,
    /// How long each of these waits is, about: between a half and the whole of it, by chance. 200 ms.
    pub pause: Duration,
    /// How many times one command tries a connection that fails before the client gives the error, or, if other members answer,
    /// waits for one of them to take over. 8.
    pub max_failures: u32,
    /// How long to wait after the first failure, about; twice as long after each further one. 10 ms.
    pub min_backoff: Duration,
    /// The longest such wait. 1 s.
    pub max_backoff: Duration,
    /// How long a node may take to accept a connection, and to answer, when it is asked for the topology or whether it is alive;
    /// shorter timeouts of the connection hold. 1 s.
    pub probe_timeout: Duration,
    /// How old the topology may be before a command asks for it first; `None` for any age. This is how the client learns of replicas
    /// that were down when it last asked. 30 s.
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
    /// Changes what connections are opened with.
    #[doc = run_example!("let options = ClusterOptions::default().with_connection(Options::default().with_resp3());
assert!(options.connection.resp3);")]
    #[must_use]
    pub fn with_connection(mut self, options: Options) -> Self {
        self.connection = options;
        self
    }

    /// Changes how long one wait for a busy cluster is, and how many there may be.
    #[doc = run_example!("assert_eq!(ClusterOptions::default().with_pauses(Duration::from_millis(50), 10).max_pauses, 10);")]
    #[must_use]
    pub fn with_pauses(mut self, pause: Duration, max_pauses: u32) -> Self {
        self.pause = pause;
        self.max_pauses = max_pauses;
        self
    }

    /// Changes how long a node that is asked for the topology may be silent before another one is asked.
    #[doc = run_example!("let options = ClusterOptions::default().with_probe_timeout(Duration::from_secs(3));
assert_eq!(options.probe_timeout, Duration::from_secs(3));")]
    #[must_use]
    pub fn with_probe_timeout(mut self, timeout: Duration) -> Self {
        self.probe_timeout = timeout;
        self
    }

    /// Changes how old the topology may be; `None` asks for it only after a failure or a redirect.
    #[doc = run_example!("assert_eq!(ClusterOptions::default().with_refresh_interval(None).refresh_interval, None);")]
    #[must_use]
    pub fn with_refresh_interval(mut self, interval: Option<Duration>) -> Self {
        self.refresh_interval = interval;
        self
    }

    /// Changes how long to wait after failures of a connection, and how many there may be.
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

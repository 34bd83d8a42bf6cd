//! The timeouts and the RESP version of a connection.

use crate::examples::run_example;
use std::time::Duration;

/// What a connection is opened with.
///
/// ```
/// use kevy_client::Options;
/// use std::time::Duration;
///
/// let options = Options::default().with_timeout(Some(Duration::from_secs(1))).with_resp3();
/// assert!(options.resp3);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// How long connecting may take, for each address that the host's name has. 5 s.
    pub connect_timeout: Duration,
    /// How long to wait for the server, each time that nothing comes from it or nothing goes to it; `None` for ever.
    /// 30 s. A blocking pop may take its own time limit longer.
    pub timeout: Option<Duration>,
    /// Whether to speak RESP3 (`HELLO 3` after connecting).
    pub resp3: bool,
    /// How long a TCP connection is idle before the system sends keepalive probes, in whole seconds from 1 to 32767; `None` for
    /// never. A server that answers none is given up after about twice this time. 15 s.
    pub keepalive: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            timeout: Some(Duration::from_secs(30)),
            resp3: false,
            keepalive: Some(Duration::from_secs(15)),
        }
    }
}

impl Options {
    /// Changes how long to wait for the server; `None` for ever.
    #[doc = run_example!("assert_eq!(Options::default().with_timeout(None).timeout, None);")]
    #[must_use]
    pub fn with_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout;
        self
    }

    /// Changes how long connecting may take.
    #[doc = run_example!("let options = Options::default().with_connect_timeout(Duration::from_secs(1));
assert_eq!(options.connect_timeout, Duration::from_secs(1));")]
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Changes after how long an idle connection is probed; `None` for never.
    #[doc = run_example!("assert_eq!(Options::default().with_keepalive(None).keepalive, None);")]
    #[must_use]
    pub fn with_keepalive(mut self, idle: Option<Duration>) -> Self {
        self.keepalive = idle;
        self
    }

    /// Speaks RESP3.
    #[doc = run_example!("assert!(Options::default().with_resp3().resp3);")]
    #[must_use]
    pub fn with_resp3(mut self) -> Self {
        self.resp3 = true;
        self
    }
}

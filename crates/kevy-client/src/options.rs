//! The timeouts and the RESP version of a connection.

use crate::examples::run_example;
use std::time::Duration;

/// The options of a connection.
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
    /// The timeout for connecting, applied to each address that the host name resolves to. Default: 5 s.
    pub connect_timeout: Duration,
    /// The timeout for each socket read or write, or `None` to wait forever. A blocking pop adds its own timeout to it. Default: 30 s.
    pub timeout: Option<Duration>,
    /// Whether to speak RESP3 (`HELLO 3` after connecting).
    pub resp3: bool,
    /// How long a TCP connection may be idle before the kernel sends keepalive probes, in whole seconds from 1 to 32767. `None`
    /// disables them. If the server answers no probe, the connection fails after about twice this time. Default: 15 s.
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
    /// Sets the read and write timeout. `None` waits forever.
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

    /// Sets the idle time before TCP keepalive probes. `None` disables them.
    #[doc = run_example!("assert_eq!(Options::default().with_keepalive(None).keepalive, None);")]
    #[must_use]
    pub fn with_keepalive(mut self, idle: Option<Duration>) -> Self {
        self.keepalive = idle;
        self
    }

    /// Enables RESP3.
    #[doc = run_example!("assert!(Options::default().with_resp3().resp3);")]
    #[must_use]
    pub fn with_resp3(mut self) -> Self {
        self.resp3 = true;
        self
    }
}

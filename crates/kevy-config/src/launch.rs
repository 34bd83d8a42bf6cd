//! What the configuration says beyond the values of its settings.

use crate::{RedisFileChoice, Settings};

/// How the server was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Launch {
    /// Whether `threads` differs from the number of cores, so that a rewritten file must state it.
    pub overrides_threads: bool,
    /// Whether `--include` was given. Its files would be read after a rewritten file, and override it.
    pub(crate) has_include_flag: bool,
    /// Which of the `redis_files` the first start loads.
    pub redis_file: RedisFileChoice,
    /// Whether `save` is empty on request, and not merely by default.
    pub(crate) declines_saves: bool,
    /// Whether the configuration asks for save points and no log. Replication may need the log all the same.
    pub relies_on_saves: bool,
}

impl Settings {
    /// Whether saves create the RDB file beside the log, because the configuration was written for a Redis or relies on that file.
    pub fn creates_dump(&self) -> bool {
        let is_for_redis = self.launch.redis_file != RedisFileChoice::Newer;
        (is_for_redis || self.launch.relies_on_saves) && self.cluster.peers.is_none()
    }
}

//! Settings of eviction that [`Settings`](crate::Settings) has no room for.

use crate::MaxmemoryPolicy;
use crate::kind::{Invalid, parse_memory};
use core::fmt;

/// A further value of `maxmemory-policy`.
pub const TINY_LFU: &str = "allkeys-tinylfu";
/// The values that [`MaxmemoryPolicy`] lacks, each with the policy that the settings then say.
const FURTHER_POLICIES: [(&str, MaxmemoryPolicy); 3] = [
    (TINY_LFU, MaxmemoryPolicy::AllkeysLfu),
    ("allkeys-lrm", MaxmemoryPolicy::AllkeysLru),
    ("volatile-lrm", MaxmemoryPolicy::VolatileLru),
];
/// All its values, in the order of Redis's error.
pub(crate) const POLICIES: &[&str] = &[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "volatile-lrm",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-lrm",
    "noeviction",
    TINY_LFU,
];
/// A lower `maxmemory-clients` counts as this, as in Redis, so that a client can still raise it.
const LEAST_CLIENT_BYTES: u64 = 128 * 1024;

/// How keys are ranked, and when clients are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Eviction {
    /// `maxmemory-policy` is [`TINY_LFU`]. The settings then say `allkeys-lfu`.
    pub is_tiny_lfu: bool,
    /// `maxmemory-policy` is `allkeys-lrm` or `volatile-lrm`. The settings then say the LRU policy for the same keys.
    #[doc(hidden)]
    pub is_lrm: bool,
    /// `activedefrag`.
    pub active_defrag: bool,
    /// `lfu-log-factor`.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`, in minutes.
    pub lfu_decay_time: u32,
    /// `maxmemory-clients`.
    pub clients: ClientMemory,
}

/// How much memory all clients may take. 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientMemory {
    /// So many bytes.
    Bytes(u64),
    /// So many percent of `maxmemory`.
    Percent(u64),
}

impl Default for Eviction {
    fn default() -> Self {
        Self {
            is_tiny_lfu: false,
            is_lrm: false,
            active_defrag: true,
            lfu_log_factor: 10,
            lfu_decay_time: 1,
            clients: ClientMemory::Bytes(0),
        }
    }
}

impl Eviction {
    /// The value of `maxmemory-policy`, where the settings say `policy`.
    #[doc(hidden)]
    pub fn policy_name(self, policy: MaxmemoryPolicy) -> &'static str {
        let further = FURTHER_POLICIES.iter().find(|(_, base)| *base == policy);
        let further = further.filter(|_| self.is_tiny_lfu || self.is_lrm);
        further.map_or(policy.name(), |(name, _)| name)
    }

    /// Takes a valid value of `maxmemory-policy`.
    pub(crate) fn set_policy(&mut self, name: &str) {
        self.is_tiny_lfu = name.eq_ignore_ascii_case(TINY_LFU);
        self.is_lrm = !self.is_tiny_lfu && base_policy(name).is_some();
    }
}

/// The policy that the settings say for a value that [`MaxmemoryPolicy`] lacks. It is also the nearest one that Redis 7 has.
pub(crate) fn base_policy(name: &str) -> Option<MaxmemoryPolicy> {
    let found = FURTHER_POLICIES
        .iter()
        .find(|(of, _)| of.eq_ignore_ascii_case(name));
    found.map(|(_, base)| *base)
}

impl ClientMemory {
    /// The limit in force; 0 if there is none.
    pub fn bytes(self, maxmemory: u64) -> u64 {
        let bytes = match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => {
                (u128::from(maxmemory) * u128::from(percent)).div_ceil(100) as u64
            }
        };
        if bytes == 0 {
            0
        } else {
            bytes.max(LEAST_CLIENT_BYTES)
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, Invalid> {
        match text.strip_suffix('%').map(str::parse) {
            Some(Ok(0)) => Ok(Self::Bytes(0)),
            Some(Ok(percent @ ..=100)) => Ok(Self::Percent(percent)),
            Some(Ok(_)) => Err(Invalid::Because(
                "percentage argument must be less or equal to 100",
            )),
            Some(Err(_)) | None => (parse_memory(text).map(Self::Bytes))
                .map_err(|_| Invalid::Because("argument must be a memory or percent value")),
        }
    }
}

impl fmt::Display for ClientMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes(bytes) => write!(f, "{bytes}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Configuration, MaxmemoryPolicy, Settings};

    fn set(all: &mut Configuration, name: &str, value: &str) -> String {
        let set = all.config_set(&[name.as_bytes(), value.as_bytes()]);
        let shown = all.config_get(&[name.as_bytes()], |pattern, name| pattern == name);
        set.map_or_else(
            |error| error.to_string(),
            |_| String::from_utf8_lossy(&shown[0].1).into(),
        )
    }

    #[test]
    fn tiny_lfu_is_a_policy_like_the_others() {
        let mut all = Configuration::from(Settings::default());
        assert_eq!(
            set(&mut all, "maxmemory-policy", "ALLKEYS-tinylfu"),
            "allkeys-tinylfu"
        );
        assert_eq!(
            all.settings.server.maxmemory_policy,
            MaxmemoryPolicy::AllkeysLfu
        );
        assert!(
            all.to_toml()
                .contains("maxmemory_policy = \"allkeys-tinylfu\"")
        );
        assert!(set(&mut all, "maxmemory-policy", "other").starts_with("ERR"));
        assert!(all.startup.eviction.is_tiny_lfu);
        assert_eq!(
            set(&mut all, "maxmemory-policy", "allkeys-lfu"),
            "allkeys-lfu"
        );
    }

    #[test]
    fn the_lrm_policies_are_lru_policies_with_a_flag() {
        let mut all = Configuration::from(Settings::default());
        for (name, base) in [
            ("allkeys-lrm", "allkeys-lru"),
            ("volatile-lrm", "volatile-lru"),
        ] {
            assert_eq!(set(&mut all, "maxmemory-policy", name), name);
            assert_eq!(all.settings.server.maxmemory_policy.name(), base);
            assert!(
                all.startup.eviction.is_lrm && all.to_toml().contains(&format!("= \"{name}\""))
            );
            assert_eq!(set(&mut all, "maxmemory-policy", base), base);
        }
    }

    #[test]
    fn clients_get_bytes_or_a_part_of_maxmemory() {
        let mut all = Configuration::from(Settings::default());
        for (value, shown, bytes) in [
            ("1mb", "1048576", 1 << 20),
            ("5", "5", 1 << 17),
            ("5%", "5%", 5_000_000),
            ("0%", "0", 0),
        ] {
            assert_eq!(set(&mut all, "maxmemory-clients", value), shown);
            assert_eq!(all.startup.eviction.clients.bytes(100_000_000), bytes);
        }
        assert!(set(&mut all, "maxmemory-clients", "101%").ends_with("less or equal to 100"));
        assert!(set(&mut all, "maxmemory-clients", "-1").ends_with("memory or percent value"));
    }
}

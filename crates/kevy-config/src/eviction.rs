//! The values of `maxmemory-clients`.

use crate::value::{Invalid, parse_memory};
use core::fmt;

/// A lower `maxmemory-clients` is raised to this, as in Redis, so that a client can still connect and change it.
const LEAST_CLIENT_BYTES: u64 = 128 * 1024;

/// How much memory all clients may take. 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMemory {
    /// A number of bytes.
    Bytes(u64),
    /// A percentage of `maxmemory`.
    Percent(u64),
}

impl ClientMemory {
    /// The limit in force; 0 if there is none.
    pub(crate) fn bytes(self, maxmemory: u64) -> u64 {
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
    use crate::{Policy, Settings};

    fn set(all: &mut Settings, name: &str, value: &str) -> String {
        let set = all.config_set(&[name.as_bytes(), value.as_bytes()]);
        let shown = all.config_get(&[name.as_bytes()], |pattern, name| pattern == name);
        set.map_or_else(
            |error| error.to_string(),
            |_| String::from_utf8_lossy(&shown[0].1).into(),
        )
    }

    #[test]
    fn maxmemory_policy_accepts_and_reports_the_policies_that_redis_7_lacks() {
        let mut all = Settings::default();
        let row = crate::directive::row::row_named("maxmemory-policy").unwrap();
        for (name, policy) in [
            ("allkeys-tinylfu", Policy::AllKeysTinyLfu),
            ("allkeys-lrm", Policy::AllKeysLrm),
            ("volatile-lrm", Policy::VolatileLrm),
        ] {
            assert_eq!(set(&mut all, row.name, &name.to_uppercase()), name);
            assert!(set(&mut all, row.name, "other").starts_with("ERR"));
            assert_eq!(all.server.maxmemory_policy, policy);
            assert_eq!(row.toml_text(&all), Some(format!("\"{name}\"")));
        }
    }

    #[test]
    fn maxmemory_clients_accepts_a_size_or_a_percentage() {
        let mut all = Settings::default();
        for (value, shown, bytes) in [
            ("1mb", "1048576", 1 << 20),
            ("5", "5", 1 << 17),
            ("5%", "5%", 5_000_000),
            ("0%", "0", 0),
        ] {
            assert_eq!(set(&mut all, "maxmemory-clients", value), shown);
            assert_eq!(all.memory.maxmemory_clients.bytes(100_000_000), bytes);
        }
        assert!(set(&mut all, "maxmemory-clients", "101%").ends_with("less or equal to 100"));
        assert!(set(&mut all, "maxmemory-clients", "-1").ends_with("memory or percent value"));
    }
}

//! Parses connection URLs.

use std::path::PathBuf;

use crate::examples::run_example;
use crate::{KevyError, KevyResult};

/// The default port in a URL, as in Redis URLs. A kevy server itself listens on 6004 by default.
#[doc = run_example!("assert_eq!(DEFAULT_PORT, 6379);")]
pub const DEFAULT_PORT: u16 = 6379;

/// A server's address and the database to select.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) place: Place,
    pub(crate) database: Option<u32>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

/// Reads `kevy://host[:port][/db]`, `redis://..` (the same), `tcp://host[:port]` and `unix:///path`.
pub(crate) fn parse(url: &str) -> KevyResult<Target> {
    let Some((scheme, rest)) = url.split_once("://") else {
        return Err(invalid(url, "it has no scheme"));
    };
    match scheme {
        "kevy" | "redis" => {
            let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
            let database = database(url, path)?;
            Ok(Target {
                place: tcp(url, authority)?,
                database,
            })
        }
        "tcp" => Ok(Target {
            place: tcp(url, rest.trim_end_matches('/'))?,
            database: None,
        }),
        "unix" | "redis+unix" if !rest.is_empty() => Ok(Target {
            place: Place::Unix(PathBuf::from(rest)),
            database: None,
        }),
        "mem" | "file" => Err(KevyError::Unsupported(format!(
            "{scheme}:// names an in-process store; open it with kevy-embedded"
        ))),
        "rediss" | "kevys" => Err(KevyError::Unsupported(
            "kevy has no TLS; connect through a TLS proxy".to_owned(),
        )),
        _ => Err(invalid(url, "the scheme must be kevy, redis, tcp or unix")),
    }
}

fn database(url: &str, path: &str) -> KevyResult<Option<u32>> {
    if path.is_empty() {
        return Ok(None);
    }
    let number = path
        .parse()
        .map_err(|_| invalid(url, "the database must be a number"))?;
    Ok(Some(number))
}

fn tcp(url: &str, authority: &str) -> KevyResult<Place> {
    if authority.contains('@') {
        return Err(KevyError::Unsupported(
            "kevy has no authentication; remove the user and password from the URL".to_owned(),
        ));
    }
    let (host, port) =
        split(authority).ok_or_else(|| invalid(url, "the port must be a number up to 65535"))?;
    if host.is_empty() {
        return Err(invalid(url, "it has no host"));
    }
    Ok(Place::Tcp {
        host: host.to_owned(),
        port,
    })
}

/// Splits `host[:port]`. An IPv6 host is written in brackets, which are removed.
fn split(authority: &str) -> Option<(&str, u16)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        let port = if rest.is_empty() {
            DEFAULT_PORT
        } else {
            rest.strip_prefix(':')?.parse().ok()?
        };
        return Some((host, port));
    }
    match authority.split_once(':') {
        Some((host, port)) => Some((host, port.parse().ok()?)),
        None => Some((authority, DEFAULT_PORT)),
    }
}

fn invalid(url: &str, why: &str) -> KevyError {
    KevyError::InvalidInput(format!("{url:?} is not a valid URL: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_into_host_port_and_database() {
        for (url, host, port, database) in [
            ("kevy://localhost", "localhost", 6379, None),
            ("redis://127.0.0.1:6004/0", "127.0.0.1", 6004, Some(0)),
            ("redis://h:1/", "h", 1, None),
            ("tcp://[::1]:7", "::1", 7, None),
            ("tcp://[::1]", "::1", 6379, None),
        ] {
            let host = host.to_owned();
            let place = Place::Tcp { host, port };
            assert_eq!(parse(url).unwrap(), Target { place, database }, "{url}");
        }
        let place = Place::Unix("/tmp/kevy.sock".into());
        assert_eq!(parse("unix:///tmp/kevy.sock").unwrap().place, place);
    }

    #[test]
    fn unsupported_and_malformed_urls_give_different_errors() {
        for url in [
            "mem://",
            "mem://a",
            "file:///a",
            "rediss://h",
            "redis://u:p@h:1",
        ] {
            assert!(
                matches!(parse(url), Err(KevyError::Unsupported(_))),
                "{url}"
            );
        }
        for url in [
            "h:1",
            "http://h",
            "tcp://",
            "tcp://h:x",
            "redis://h/x",
            "unix://",
            "tcp://[::1",
            "tcp://[::1]6004",
        ] {
            assert!(
                matches!(parse(url), Err(KevyError::InvalidInput(_))),
                "{url}"
            );
        }
    }
}

//! Parses and formats times for the command line. Internally they are Unix milliseconds.

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// The value of `latest`, which stands for the newest restorable time.
pub(super) const LATEST: u64 = u64::MAX;

/// The times in a log can step back by this many milliseconds, because several threads read the clock.
pub(super) const CLOCK_SLACK_MS: u64 = 1000;
/// No log is older than this time in 2020, so a smaller number is probably a position. Only 0 means the same as both.
const EARLIEST_SECONDS: u64 = 1_600_000_000;

pub(super) fn now() -> u64 {
    Timestamp::now().as_millisecond().max(0) as u64
}

/// Formats Unix milliseconds as RFC 3339 in UTC. A time beyond the valid range is shown as "now".
pub(crate) fn show(time: u64) -> String {
    Timestamp::from_millisecond(time.min(i64::MAX as u64) as i64)
        .map_or("now".into(), |time| format!("{time:.3}"))
}

fn duration(text: &str) -> Option<SignedDuration> {
    text.parse::<Span>()
        .ok()?
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .ok()
}

pub(crate) fn parse_duration(text: &str) -> Result<u64, &'static str> {
    duration(text)
        .filter(|duration| duration.as_secs() > 0)
        .map(|duration| duration.as_millis() as u64)
        .ok_or("give a duration of a second or more, such as 12h or 7d")
}

pub(super) fn parse_time(text: &str) -> Result<u64, &'static str> {
    if text == "latest" {
        return Ok(LATEST);
    }
    if text
        .parse()
        .is_ok_and(|number| (1..EARLIEST_SECONDS).contains(&number))
    {
        return Err(
            "as Unix seconds, that is before 2020. If it is a position, give it to `kevy undo` without a flag, or to `kevy restore --before`",
        );
    }
    let time = if text.ends_with("ago") {
        duration(text).and_then(|ago| Timestamp::now().checked_add(ago).ok())
    } else if text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.')
    {
        format!("{text}s")
            .parse()
            .ok()
            .and_then(|since| Timestamp::from_duration(since).ok())
    } else {
        text.parse().ok()
    };
    let millis = time.and_then(|time: Timestamp| u64::try_from(time.as_millisecond()).ok());
    millis.ok_or("give a time with its zone (2030-01-31T14:05:00Z), Unix seconds (1896098700), an age such as '10m ago', or 'latest'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_argument_may_be_rfc_3339_unix_seconds_or_a_duration_ago() {
        for text in [
            "2030-01-01T00:00:00.25Z",
            "2030-01-01 02:00:00.250+02:00",
            "1893456000.25",
        ] {
            assert_eq!(
                parse_time(text).map(show),
                Ok("2030-01-01T00:00:00.250Z".into())
            );
        }
        let (before, found, after) = (now(), parse_time("1d 10m ago").unwrap(), now());
        assert!((before..=after).contains(&(found + 87_000_000)));
        for wrong in [
            "",
            "10m",
            "2030-01-01T00:00:00",
            "1893456000000",
            "-5",
            "4096",
            "1.2.3",
            "99999d ago",
        ] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }
}

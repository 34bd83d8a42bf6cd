//! The process-wide slow log: slow requests and the clients that sent them.

use super::Metrics;
use crate::base::Env;
use kevy_proto::resp::Args;
use kevy_proto::time::UnixMillis;
use std::collections::VecDeque;
use std::time::Duration;

/// Most arguments that an entry keeps; the last of them then says how many are missing.
const MAX_ARGUMENTS: usize = 32;
/// Most bytes of an argument that an entry keeps.
const MAX_ARGUMENT_BYTES: usize = 128;
/// Most entries, whatever `slowlog-max-len` allows.
const MAX_ENTRIES: u64 = 1 << 20;

/// A request that took long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlowRequest {
    /// The entry's id. Ids increase, and never repeat within a process.
    pub id: u64,
    /// When the command was over.
    pub at: UnixMillis,
    /// How long it took, in microseconds.
    pub micros: u64,
    /// The arguments, truncated as in Redis.
    pub arguments: Vec<Vec<u8>>,
    /// The client's address.
    pub address: String,
    /// The client's name, empty if it has none.
    pub client_name: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// Newest first.
    entries: VecDeque<(Ran, SlowRequest)>,
    next_id: u64,
    /// The entries with a lower id have lost their arguments.
    first_whole_id: u64,
    /// How many slow requests have run on a shard, and how many as jobs, since the statistics were reset.
    pub(crate) counts: [u64; 2],
}

/// Where a slow request has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ran {
    /// Other clients had to wait for it.
    OnShard,
    AsJob,
}

impl SlowLog {
    /// The newest entries, at most `count`, of all requests or `only` of one kind.
    pub(crate) fn newest(&self, count: usize, only: Option<Ran>) -> Vec<SlowRequest> {
        let entries = self
            .entries
            .iter()
            .filter(|(ran, _)| only.is_none_or(|only| only == *ran));
        entries
            .take(count)
            .map(|(_, request)| request.clone())
            .collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Leaves only the command's name in the entries that are two erasure periods old, since the arguments may be deleted values.
    pub(crate) fn erase_old_arguments(&mut self, period: Duration, now: UnixMillis) {
        let whole =
            (self.entries).partition_point(|(_, request)| request.id >= self.first_whole_id);
        let oldest_first = self.entries.range_mut(..whole).rev();
        for (_, request) in
            oldest_first.take_while(|(_, request)| request.at.distance(now) >= 2 * period)
        {
            if request.arguments.len() > 1 {
                request.arguments.truncate(1);
                request.arguments.push(b"(redacted)".into());
            }
            self.first_whole_id = request.id + 1;
        }
    }

    fn add(&mut self, ran: Ran, mut request: SlowRequest, max_len: u64) {
        request.id = self.next_id;
        self.next_id += 1;
        self.counts[ran as usize] += 1;
        self.entries.push_front((ran, request));
        self.entries.truncate(max_len.min(MAX_ENTRIES) as usize);
    }
}

/// Whether a command that took so long goes into the slow log.
#[inline]
pub(crate) fn is_slow(env: &Env, took: Duration) -> bool {
    u64::try_from(env.settings().monitoring.slowlog_log_slower_than)
        .is_ok_and(|threshold| took.as_micros() as u64 >= threshold)
}

impl Metrics {
    /// Adds a request to the slow log if it reached the threshold. `EXEC` itself is not logged, but its commands are.
    pub(crate) fn log_slow(
        &self,
        env: &Env,
        address: &str,
        client_name: &[u8],
        args: Args<'_>,
        took: Duration,
    ) {
        self.log_if_slow(env, Ran::OnShard, (address, client_name), args, took);
    }

    /// As [`Metrics::log_slow`], for a command that has run as a job. `client` is its address and its name.
    pub(crate) fn log_slow_job(
        &self,
        env: &Env,
        client: (&str, &[u8]),
        args: Args<'_>,
        took: Duration,
    ) {
        self.log_if_slow(env, Ran::AsJob, client, args, took);
    }

    #[inline]
    fn log_if_slow(
        &self,
        env: &Env,
        ran: Ran,
        (address, client_name): (&str, &[u8]),
        args: Args<'_>,
        took: Duration,
    ) {
        if !is_slow(env, took) || args.at(0).eq_ignore_ascii_case(b"exec") {
            return;
        }
        let request = SlowRequest {
            id: 0,
            at: env.now().unix,
            micros: took.as_micros() as u64,
            arguments: shortened(args),
            address: address.to_owned(),
            client_name: client_name.to_vec(),
        };
        self.slow_log()
            .add(ran, request, env.settings().monitoring.slowlog_max_len);
    }
}

/// Truncates the arguments for the slow log, and redacts passwords.
fn shortened(args: Args<'_>) -> Vec<Vec<u8>> {
    let count = args.len();
    // If there are too many arguments, keep one fewer than the limit, to leave room for the "... (N
    // more arguments)" entry.
    let kept = if count > MAX_ARGUMENTS {
        MAX_ARGUMENTS - 1
    } else {
        count
    };
    let shown = (0..kept).map(|at| kevy_config::credentials::redacted(args, at));
    let mut arguments: Vec<Vec<u8>> = shown
        .map(|of| shortened_to(of, MAX_ARGUMENT_BYTES))
        .collect();
    if kept < count {
        arguments.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    arguments
}

pub(super) fn shortened_to(argument: &[u8], most_bytes: usize) -> Vec<u8> {
    if argument.len() <= most_bytes {
        return argument.to_vec();
    }
    let mut kept = argument[..most_bytes].to_vec();
    let more = argument.len() - most_bytes;
    kept.extend_from_slice(format!("... ({more} more bytes)").as_bytes());
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;

    fn request(micros: u64) -> SlowRequest {
        SlowRequest {
            id: 0,
            at: UnixMillis(0),
            micros,
            arguments: Vec::new(),
            address: String::new(),
            client_name: Vec::new(),
        }
    }

    #[test]
    fn slowlog_drops_its_oldest_entries_and_its_ids_continue_after_a_reset() {
        let mut log = SlowLog::default();
        for micros in 0..5 {
            log.add(Ran::OnShard, request(micros), 3);
        }
        let ids = |log: &SlowLog| log.newest(9, None).iter().map(|e| e.id).collect::<Vec<_>>();
        assert_eq!(ids(&log), [4, 3, 2]);
        log.clear();
        log.add(Ran::OnShard, request(9), 3);
        assert_eq!((ids(&log), log.len()), (vec![5], 1));
        log.add(Ran::OnShard, request(9), 0);
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn old_entries_keep_only_the_name_of_their_command() {
        let mut log = SlowLog::default();
        for second in 0..3 {
            let arguments = ["SET", "k", "v"].map(Vec::from).into();
            let at = UnixMillis(second * 1000);
            log.add(
                Ran::OnShard,
                SlowRequest {
                    at,
                    arguments,
                    ..request(1)
                },
                9,
            );
        }
        for (second, erased) in [(9, 0), (10, 1), (10, 1), (20, 3)] {
            log.erase_old_arguments(Duration::from_secs(5), UnixMillis(second * 1000));
            let lines: Vec<_> = log
                .newest(9, None)
                .iter()
                .map(|it| it.arguments.join(&b' '))
                .collect();
            let expected = [
                vec![&b"SET k v"[..]; 3 - erased],
                vec![&b"SET (redacted)"[..]; erased],
            ];
            assert_eq!(lines, expected.concat());
        }
    }

    /// Observed on redis-server 7.0.15.
    #[test]
    fn arguments_are_truncated_and_redacted_as_in_redis() {
        let cut =
            |words: &[&[u8]]| shortened(RequestBuffer::from_slices(words.iter().copied()).args());
        let long = [b'x'; 140];
        assert_eq!(
            cut(&[b"set", b"k", &long])[2],
            [&[b'x'; 128][..], b"... (12 more bytes)"].concat()
        );
        let many = cut(&[&b"x"[..]; 42]);
        assert_eq!(
            (many.len(), &many[31][..]),
            (32, &b"... (11 more arguments)"[..])
        );
        assert_eq!(cut(&[&b"x"[..]; 32]).len(), 32);
        assert_eq!(cut(&[b"auth", b"secret"])[1], b"(redacted)");
        let hello = cut(&[
            b"HELLO", b"3", b"AUTH", b"user", b"secret", b"SETNAME", b"name",
        ]);
        assert_eq!(
            hello.join(&b' '),
            b"HELLO 3 AUTH (redacted) (redacted) SETNAME name"
        );
        assert_eq!(
            cut(&[b"config", b"set", b"masterauth", b"secret"])[3],
            b"(redacted)"
        );
    }
}

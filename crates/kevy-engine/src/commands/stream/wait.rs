//! Blocking stream reads: `XREAD BLOCK` and `XREADGROUP BLOCK` with nothing to read ([`Wait`]).

use super::read::Read;
use crate::Context;
use crate::commands::is_option;
use crate::keyspace::Entry;
use crate::value::stream::{Stream, StreamId};
use crate::wait::{Awaited, Wait};
use alloc::boxed::Box;
use core::time::Duration;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::Now;

/// Whether this `XREAD` or `XREADGROUP` has the `BLOCK` option.
pub(crate) fn stream_blocks(args: Args<'_>) -> bool {
    parse(args).is_some_and(|read| read.block_ms.is_some())
}

fn parse(args: Args<'_>) -> Option<Read<'_>> {
    Read::parse(args, is_option(args, 0, "xreadgroup")).ok()
}

impl Read<'_> {
    /// Sets up the wait of a blocking read that found nothing. `$` is replaced by the current last id, so that no entry
    /// added before the retry is missed.
    pub(super) fn wait(&self, cx: &mut Context<'_>) {
        let Some(block_ms) = self.block_ms else {
            return;
        };
        let ids = self.keys_at + self.streams;
        let mut request = None;
        if self.args.skip(ids).iter().any(|id| id == b"$") {
            let mut resolved = RequestBuffer::new();
            self.args
                .iter()
                .take(ids)
                .for_each(|arg| resolved.push(arg));
            for index in 0..self.streams {
                match (self.args.at(ids + index), self.after(cx, index)) {
                    (b"$", Ok(last)) => resolved.push(last.text().as_bytes()),
                    (id, _) => resolved.push(id),
                }
            }
            request = Some(resolved);
        }
        cx.wait = Some(Box::new(Wait {
            timeout: u64::try_from(block_ms)
                .ok()
                .filter(|ms| *ms > 0)
                .map(Duration::from_millis),
            request,
            sources: self.streams,
            awaited: if self.group.is_some() {
                Awaited::Group
            } else {
                Awaited::Stream
            },
        }));
    }
}

/// The group name of an `XREADGROUP`, and the minimum idle time of its `CLAIM` option.
pub(crate) fn awaited_group(args: Args<'_>) -> Option<(&[u8], Option<i64>)> {
    let group = parse(args)?.group?;
    Some((group.name, group.min_idle_ms))
}

/// Whether a blocked `XREADGROUP` would now get a reply from `entry`: new entries, claimable
/// entries last delivered at or before `claims_by_ms`, or an error for a missing group.
pub(crate) fn group_has_news(
    entry: Option<&Entry>,
    name: &[u8],
    claims_by_ms: Option<i64>,
) -> bool {
    let Some(Entry::Object(object)) = entry else {
        return true;
    };
    let Some(stream) = object.collection::<Stream>() else {
        return true;
    };
    stream.group(name).is_none_or(|group| {
        if claims_by_ms.is_some_and(|at| group.may_have_delivered_by(at)) {
            return true;
        }
        let start = group.last_id.next();
        start.is_some_and(|start| stream.entries().count(start, StreamId::MAX, 1) > 0)
    })
}

/// Whether `args` is an `XREADGROUP` with `CLAIM`, which can be unblocked without a write, as
/// pending entries become idle.
pub fn claims_idle_entries(args: Args<'_>) -> bool {
    parse(args).is_some_and(|read| read.group.is_some_and(|group| group.min_idle_ms.is_some()))
}

/// Whether the `XREADGROUP .. CLAIM` in `args` may find a claimable pending entry in the stream
/// `entry` at `now`.
pub fn has_idle_entries(entry: &Entry, args: Args<'_>, now: Now) -> bool {
    let Entry::Object(object) = entry else {
        return false;
    };
    let found = parse(args).and_then(|read| {
        let option = read.group?;
        let group = object.collection::<Stream>()?.group(option.name)?;
        Some(group.may_have_delivered_by(now.unix.0.saturating_sub(option.min_idle_ms?)))
    });
    found == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Effects, Keyspace, may_block};
    use alloc::string::String;
    use alloc::vec::Vec;
    use bytes::BytesMut;
    use kevy_proto::resp::{Encoder, RespVersion};

    #[derive(Default)]
    struct Host {
        keyspace: Option<Keyspace>,
        effects: Effects,
    }

    impl Host {
        /// Runs a command. Returns its reply, and its wait condition if it would block.
        fn run(&mut self, args: Args<'_>) -> (String, Option<Wait>) {
            let named = |command: &&crate::Command| is_option(args, 0, command.name);
            let mut command = crate::commands::families().flatten().find(named).unwrap();
            if let Some(subcommand) = command
                .subcommands
                .iter()
                .find(|row| is_option(args, 1, row.name))
            {
                command = subcommand;
            }
            let mut out = BytesMut::new();
            let mut context = Context {
                keyspace: self.keyspace.get_or_insert_with(|| Keyspace::new(1)),
                reply: Encoder::new(&mut out, RespVersion::V2),
                effects: &mut self.effects,
                now: Now::default(),
                wait: None,
            };
            let result = context.run(command, args);
            let wait = context.wait.take().map(|wait| *wait);
            assert!(wait.is_none() || result.is_ok() && may_block(command, args));
            (String::from_utf8(out.to_vec()).unwrap(), wait)
        }

        fn line(&mut self, line: &str) -> (String, Option<Wait>) {
            self.run(request(line).args())
        }

        fn has_news(&self, key: &str, line: &str) -> bool {
            let keyspace = self.keyspace.as_ref().unwrap();
            let request = request(line);
            let (group, _) = awaited_group(request.args()).unwrap();
            group_has_news(keyspace.held(key.as_bytes()), group, None)
        }
    }

    fn request(line: &str) -> RequestBuffer {
        RequestBuffer::from_slices(line.split(' ').map(str::as_bytes))
    }

    fn words(request: &RequestBuffer) -> String {
        let words: Vec<_> = request.args().iter().map(String::from_utf8_lossy).collect();
        words.join(" ")
    }

    const NOTHING: &str = "*-1\r\n";

    #[test]
    fn a_blocked_xread_from_the_last_id_gets_only_later_entries() {
        let mut host = Host::default();
        host.line("XADD s 5 a b");
        let (reply, wait) = host.line("XREAD BLOCK 100 COUNT 1 STREAMS s t $ $");
        let wait = wait.unwrap();
        assert_eq!(reply, NOTHING);
        assert_eq!(wait.timeout, Some(Duration::from_millis(100)));
        assert_eq!((wait.sources, wait.awaited), (2, Awaited::Stream));
        let again = wait.request.unwrap();
        assert_eq!(words(&again), "XREAD BLOCK 100 COUNT 1 STREAMS s t 5-0 0-0");
        let (reply, wait) = host.run(again.args());
        assert!(reply == NOTHING && wait.is_some());
        // Two entries are added before the retry. With `COUNT 1`, the reader must get the first.
        host.line("XADD s 6 a b");
        host.line("XADD s 7 a b");
        let (reply, wait) = host.run(again.args());
        assert!(reply.contains("6-0") && wait.is_none());
    }

    #[test]
    fn a_blocked_xreadgroup_is_ready_on_new_entries_or_a_missing_group() {
        let mut host = Host::default();
        host.line("XGROUP CREATE block group 0 MKSTREAM");
        let request = "XREADGROUP GROUP group block BLOCK 0 STREAMS block >";
        let (reply, wait) = host.line(request);
        let wait = wait.unwrap();
        assert_eq!(reply, NOTHING);
        assert!(wait.timeout.is_none() && wait.request.is_none());
        assert_eq!(wait.awaited, Awaited::Group);
        assert!(!host.has_news("block", request));
        assert!(host.has_news("gone", request));
        host.line("XADD block 1 a b");
        assert!(host.has_news("block", request));
        assert!(host.line(request).0.contains("1-0"));
        assert!(!host.has_news("block", request));
        host.line("XGROUP DESTROY block group");
        assert!(host.has_news("block", request));
        host.line("SET block x");
        assert!(host.has_news("block", request));
    }

    #[test]
    fn a_read_without_block_does_not_wait() {
        let mut host = Host::default();
        assert!(host.line("XREAD STREAMS block $").1.is_none());
        assert!(host.line("XREAD BLOCK x STREAMS s $").1.is_none());
        host.line("XGROUP CREATE s g 0 MKSTREAM");
        assert!(host.line("XREADGROUP GROUP g c STREAMS s >").1.is_none());
        // Reading a consumer's history never blocks, even if the history is empty.
        let history = host.line("XREADGROUP GROUP g c BLOCK 0 STREAMS s 0");
        assert!(history.1.is_none() && history.0.ends_with("*0\r\n"));
    }
}

//! Sends the requests for many keys in pipelines of bounded size, because Redis counts buffered replies
//! towards `maxmemory` and would evict keys.

use super::probe::{ELEMENTS, Mismatch, Probe, STRING_BYTES, Shape};
use crate::client::{Server, items};
use bytes::Bytes;
use kevy_proto::resp::Reply;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// How many bytes of requests and replies one pipeline may have on a server, by estimate.
const PIPELINE_BYTES: usize = 512 * 1024;
/// The target size of a reply with one page of a large value. A page always has at least one element.
pub(super) const PAGE_BYTES: usize = PIPELINE_BYTES / 2;
/// The factor by which a reply may be larger than the compactly encoded value in memory.
const EXPANSION: usize = 4;
/// The estimated size of a reply that contains no value data.
const SHORT_REPLY_BYTES: usize = 128;

/// The comparison state of one key.
#[derive(Clone, Debug, Default)]
struct Progress {
    mismatch: Option<Mismatch>,
    /// The only server that has the key, if it is a hash. The servers still match if all of its fields have expired.
    only_on: Option<usize>,
    /// The larger of the value's sizes on the two servers, or `None` if a server refuses to report it.
    bytes: Option<usize>,
    /// The number of elements to request next. It never exceeds `longest_page`.
    page: usize,
    longest_page: usize,
}

/// Compares `keys` on both servers, starting each with the request `first`. TTLs count as equal within `slack`.
pub(super) fn run(
    servers: &mut [Server; 2],
    keys: &[Bytes],
    first: &Probe,
    slack: Duration,
) -> io::Result<Vec<Option<Mismatch>>> {
    let mut progress = vec![Progress::default(); keys.len()];
    let mut waiting: VecDeque<_> = (0..keys.len()).map(|at| (at, first.clone())).collect();
    while !waiting.is_empty() {
        let (mut sent, mut bytes) = (Vec::new(), 0);
        while let Some((at, probe)) = waiting.pop_front() {
            let key = &progress[at];
            if key.mismatch.is_some() {
                continue;
            }
            let request = probe.request(&keys[at], key.page);
            bytes += request.iter().map(Bytes::len).sum::<usize>() + key.reply_bytes(&probe);
            if bytes > PIPELINE_BYTES && !sent.is_empty() {
                waiting.push_front((at, probe));
                break;
            }
            let words: Vec<&[u8]> = request.iter().map(|word| &word[..]).collect();
            for server in &mut servers[probe.servers()] {
                server.send(&words);
            }
            sent.push((at, probe, key.page));
        }
        servers.iter_mut().try_for_each(Server::flush)?;
        for (at, probe, page) in sent {
            let replies = servers[probe.servers()]
                .iter_mut()
                .map(|server| probe.read(server));
            let replies = replies.collect::<io::Result<Vec<_>>>()?;
            let next = progress[at].take(&probe, page, &replies, slack);
            let next = next.into_iter().flat_map(|probe| probe.suited_to(servers));
            waiting.extend(next.map(|probe| (at, probe)));
        }
    }
    Ok(progress.into_iter().map(|key| key.mismatch).collect())
}

impl Progress {
    /// The value's size, if it is small enough to share a pipeline with other values.
    fn small_bytes(&self) -> Option<usize> {
        self.bytes.filter(|bytes| *bytes <= PAGE_BYTES / EXPANSION)
    }

    /// Estimates the size of the reply. A page of a large collection counts as a whole pipeline, because its elements may be of any size.
    fn reply_bytes(&self, probe: &Probe) -> usize {
        let value_bytes = if matches!(probe, Probe::String(_)) {
            self.bytes.unwrap_or(STRING_BYTES).min(STRING_BYTES)
        } else if probe.returns_elements() {
            self.small_bytes()
                .map_or(PIPELINE_BYTES, |bytes| bytes * EXPANSION)
        } else {
            0
        };
        SHORT_REPLY_BYTES + value_bytes
    }

    /// Processes the replies to a request (probe) for `page` elements of a value, and returns the requests to send next.
    fn take(
        &mut self,
        probe: &Probe,
        page: usize,
        replies: &[Reply],
        slack: Duration,
    ) -> Vec<Probe> {
        if let ([first, second], None) = (replies, &self.mismatch) {
            let mismatch = probe.compare(first, second, slack);
            if matches!(probe, Probe::Type)
                && let Some(side) = mismatch.as_ref().and_then(|mismatch| mismatch.only_on)
                && replies[side] == Reply::Simple("hash".into())
            {
                self.only_on = Some(side);
                return vec![Probe::Size(Shape::Hash)];
            }
            self.mismatch = mismatch.map(|mut mismatch| {
                mismatch.only_on = mismatch.only_on.or(self.only_on);
                mismatch
            });
        }
        if let Probe::Size(shape) = probe {
            self.bytes = greatest(replies);
            (self.page, self.longest_page) = (ELEMENTS, ELEMENTS);
            if self.small_bytes().is_none() && shape.has_elements() {
                return vec![Probe::Count(*shape)];
            }
        } else if matches!(probe, Probe::Count(_)) {
            let average = self
                .bytes
                .map(|bytes| bytes / greatest(replies).unwrap_or(0).max(1));
            self.longest_page = average.map_or(ELEMENTS, page_of);
            self.page = average.map_or(1, page_of);
        } else if probe.is_paged() && self.small_bytes().is_none() {
            let longest = replies.iter().map(longest_string).max().unwrap_or(0);
            self.page = page_of(longest).min(2 * page).min(self.longest_page);
        }
        let mut next = probe.next(&replies[0], page);
        next.retain(|probe| self.only_on.is_none() || !matches!(probe, Probe::Deadline));
        next
    }
}

/// The number of elements of this size per page. It is rounded to a power of two, so that a recheck requests
/// the same pages even if the size estimate varies.
fn page_of(element_bytes: usize) -> usize {
    1 << (PAGE_BYTES / element_bytes.max(1))
        .clamp(1, ELEMENTS)
        .ilog2()
}

/// The largest integer reply, or `None` if a server replied with an error. A missing key counts as 0.
fn greatest(replies: &[Reply]) -> Option<usize> {
    replies.iter().try_fold(0, |greatest: usize, reply| {
        if let Reply::Integer(number) = reply {
            Some(greatest.max(usize::try_from(*number).ok()?))
        } else {
            (*reply == Reply::Null).then_some(greatest)
        }
    })
}

fn longest_string(reply: &Reply) -> usize {
    let nested = items(reply).iter().map(longest_string);
    nested
        .chain(reply.as_bytes().map(Bytes::len))
        .max()
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the state of a list key after both servers have reported its size and length.
    fn measured(sizes: &[Reply; 2], length: i64) -> Progress {
        let mut key = Progress::default();
        let next = key.take(&Probe::Size(Shape::List), 0, sizes, Duration::ZERO);
        if let [count @ Probe::Count(_)] = &next[..] {
            key.take(
                count,
                0,
                &[length, length].map(Reply::Integer),
                Duration::ZERO,
            );
        }
        key
    }

    #[test]
    fn comparing_a_key_on_two_servers_reads_a_large_value_in_smaller_pages_and_in_its_own_pipeline()
    {
        for (sizes, page, is_alone) in [
            ([1000, 1200], ELEMENTS, false),
            ([1000, 500_000], 32, true),
            ([1 << 30, 0], 1, true),
        ] {
            let key = measured(&sizes.map(Reply::Integer), 100);
            let fills_pipeline = key.reply_bytes(&Probe::List(0)) >= PIPELINE_BYTES;
            assert_eq!((key.page, fills_pipeline), (page, is_alone), "{sizes:?}");
        }
    }

    #[test]
    fn without_memory_usage_the_page_size_for_comparing_a_list_doubles_until_an_element_is_large() {
        let mut key = measured(&[Reply::Error("NOPERM".into()), Reply::Integer(9)], 100);
        let mut pages = vec![key.page];
        for bytes in [10, 10, 10, PAGE_BYTES / 2] {
            let reply = Reply::Array(vec![Reply::Bulk(vec![0; bytes].into())]);
            key.take(
                &Probe::List(0),
                key.page,
                &[reply.clone(), reply],
                Duration::ZERO,
            );
            pages.push(key.page);
        }
        assert_eq!(pages, [1, 2, 4, 8, 2]);
    }
}

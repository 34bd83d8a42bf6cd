//! The payload of the `members` message, which tells a replica the group's addresses. It has name-value pairs, of which unknown ones are
//! skipped.
//!
//! ```text
//! EPOCH 7 LEADS 0 PRIMARY 10.0.0.2:16004 MEMBER 10.0.0.1:16004 MEMBER 10.0.0.2:16004
//! ```

use super::Epoch;
use super::decode::word;
use super::push::{MEMBERS, push_frame};
use crate::group::Addressee;
use crate::number::parse_digits;
use crate::resp::Args;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::fmt::{self, Write};

/// The maximum number of member addresses to parse. No valid group is this large.
pub const MAX_ADDRESSES: usize = 32;
/// Asks the replication port of a member's shard 0 for a `members` push. Other nodes do not answer.
pub const MEMBERS_REQUEST: &[u8] = b"*2\r\n$8\r\nREPLCONF\r\n$7\r\nMEMBERS\r\n";
/// The longest name that DNS has.
const MAX_HOST_BYTES: usize = 255;

/// Where a node's shard 0 listens for replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an address, without brackets.
    pub host: String,
    /// The node's `listen_port_base`.
    pub port: u16,
}

/// The list of members and the current primary, which a group member sends to replicas outside the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The newest epoch that the member knows.
    pub epoch: Epoch,
    /// Whether the member is the primary and has its lease.
    pub leads: bool,
    /// The primary of that epoch, if it knows one.
    pub primary: Option<Address>,
    /// The members whose ports the member knows, itself included.
    pub addresses: Vec<Address>,
    /// The sender's group id and member name, once the group has an id.
    pub speaker: Option<Addressee>,
}

impl Address {
    /// Reads `host:port`, the host of an IPv6 address in brackets.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        let is_sound = (1..=MAX_HOST_BYTES).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_graphic());
        let port = parse_digits(port.as_bytes()).filter(|port| is_sound && *port > 0)?;
        let host = host.into();
        Some(Self { host, port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

impl Members {
    /// Whether `request` is [`MEMBERS_REQUEST`].
    pub fn are_asked_by(request: Args<'_>) -> bool {
        let is = |at, name: &[u8]| {
            request
                .get(at)
                .is_some_and(|w| w.eq_ignore_ascii_case(name))
        };
        is(0, b"REPLCONF") && is(1, b"MEMBERS")
    }

    /// Appends the list as an out-of-band `members` message of the replication stream.
    pub fn encode(&self, out: &mut BytesMut) {
        let mut text = format!("EPOCH {} LEADS {}", self.epoch, u8::from(self.leads));
        let primary = self.primary.iter().map(|address| ("PRIMARY", address));
        for (key, address) in primary.chain(self.addresses.iter().map(|one| ("MEMBER", one))) {
            // Writing to a string cannot fail.
            let _ = write!(text, " {key} {address}");
        }
        if let Some(speaker) = self.speaker {
            let _ = write!(text, " I {speaker}");
        }
        push_frame(out, MEMBERS, text.len(), |out| {
            out.extend_from_slice(text.as_bytes());
        });
    }

    /// Parses the payload. Invalid addresses are skipped, so that they do not break the replica's connection.
    pub(super) fn parse(payload: &[u8]) -> Option<Self> {
        let mut words = core::str::from_utf8(payload).ok()?.split(' ');
        let mut members = Self::default();
        while let (Some(key), Some(value)) = (words.next(), words.next()) {
            match key {
                "EPOCH" => members.epoch = Epoch(word(value.as_bytes()).ok()?),
                "LEADS" => members.leads = value == "1",
                "I" => members.speaker = Addressee::parse(value.as_bytes()),
                "PRIMARY" => members.primary = Address::parse(value),
                "MEMBER" if members.addresses.len() < MAX_ADDRESSES => {
                    members.addresses.extend(Address::parse(value));
                }
                _ => {}
            }
        }
        Some(members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_list_pushed_to_replicas_round_trips() {
        let text = "EPOCH 7 LEADS 1 PRIMARY [::1]:7 MEMBER [::1]:7 MEMBER db.example:16004";
        let members = Members::parse(text.as_bytes()).expect("sound");
        assert_eq!((members.epoch, members.leads), (Epoch(7), true));
        assert_eq!(members.addresses[0].host, "::1");
        let mut out = BytesMut::new();
        members.encode(&mut out);
        let frame = format!(">2\r\n$7\r\nmembers\r\n${}\r\n{text}\r\n", text.len());
        assert_eq!(out, frame.as_bytes());
    }

    #[test]
    fn unknown_options_and_invalid_or_excess_addresses_are_skipped() {
        let text = "LATER MEMBER MEMBER :1 MEMBER a:0 MEMBER a:65536 PRIMARY a EPOCH";
        assert_eq!(Members::parse(text.as_bytes()), Some(Members::default()));
        let many = Members::parse("MEMBER a:1 ".repeat(100).as_bytes()).expect("sound");
        assert_eq!(many.addresses.len(), MAX_ADDRESSES);
        assert_eq!(Members::parse(b"EPOCH x"), None);
    }
}

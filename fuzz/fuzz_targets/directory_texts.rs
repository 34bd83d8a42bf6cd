//! Layouts, manifests, checkpoints, and the small `.meta` files: no text panics, and what is accepted is written back to the same value.
//! The same input is also read as a log segment (`segments`).
#![no_main]

// By path: `sealed` is private.
#[allow(dead_code)]
#[path = "../../crates/kevy-log/src/checkpoint.rs"]
mod checkpoint;
#[allow(dead_code)]
#[path = "../../crates/kevy-log/src/manifest.rs"]
mod manifest;
mod segments;

use kevy_proto::group::{Addressee, GroupFile};
use kevy_proto::replication::KnownMembers;
use kevy_proto::slotted;
use manifest::sealed;
use std::fmt::{Debug, Display};
use std::str::FromStr;

/// What `manifest` takes from the root of its crate.
const TEMPORARY_SUFFIX: &str = ".tmp";

fn round_trip<T: FromStr + Display + Debug + PartialEq>(text: &str) {
    if let Ok(value) = text.parse::<T>() {
        assert_eq!(value.to_string().parse().ok(), Some(value));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    segments::check(data);
    check_texts(&String::from_utf8_lossy(data));
    check_slots(data);
});

fn check_slots(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let file = slotted::create(&text).1.into_bytes();
    assert_eq!(slotted::content(&file), text.as_bytes());
    // The input also replaces the beginning of one slot, with a valid checksum.
    let mut damaged = file;
    let slot = sealed(text.into_owned());
    damaged[..slot.len()].copy_from_slice(slot.as_bytes());
    let (version, newest) = slotted::newest(&damaged).expect("three slots are intact");
    version.next(newest);
    slotted::newest(data);
}

fn check_texts(text: &str) {
    // The fuzzer would not guess a checksum.
    for text in [text.to_owned(), sealed(text.to_owned())] {
        round_trip::<manifest::Layout>(&text);
        round_trip::<manifest::Manifest>(&text);
        round_trip::<checkpoint::Checkpoint>(&text);
        segments::check_backlog(&text);
    }
    let checksum = kevy_proto::log::checksum(text.as_bytes());
    let file = format!("{text}crc32c {checksum:08x}\n");
    if let Some(known) = GroupFile::decode(file.as_bytes()) {
        assert_eq!(GroupFile::decode(known.encode().as_bytes()), Some(known));
    }
    if let Some(to) = Addressee::parse(text.as_bytes()) {
        assert_eq!(Addressee::parse(to.to_string().as_bytes()), Some(to));
    }
    if let Some((known, group)) = KnownMembers::decode_with_group(file.as_bytes()) {
        let again = KnownMembers::decode_with_group(known.encode_with(group).as_bytes());
        assert_eq!(again, Some((known, group)));
    }
}

//! The history's readers take any bytes: as a file in each form, as the entries of frames, and as the data of a block.

use bytes::BytesMut;
use kevy_log::history::{
    Head, Listing, Moment, Name, Step, Tail, Timeline, Track, restore, verify_snapshots,
};
use kevy_log::{at_once, memory_disk::MemoryDisk};
use kevy_log::{compressed, expand_entries};
use kevy_proto::log::push_effects;
use kevy_proto::resp::RequestBuffer;

/// A Zstandard frame with one block of this type: 0 is raw, and 2 compressed. The fuzzer would hardly guess the header.
fn zstandard(kind: u32, bytes: &[u8]) -> Vec<u8> {
    let header = ((bytes.len() as u32) << 3 | kind << 1 | 1).to_le_bytes();
    [&[0x28, 0xb5, 0x2f, 0xfd, 0, 0x40], &header[..3], bytes].concat()
}

/// A compressed segment with the header of `original` and a valid index, whose only block is `frame`.
fn damaged(original: &[u8], frame: &[u8]) -> Vec<u8> {
    let start = compressed::HEADER_BYTES + 16;
    let index = [start, start + frame.len()].map(|offset| (offset as u64).to_le_bytes());
    [
        &compressed::from_slice(original)[..compressed::HEADER_BYTES],
        index.as_flattened(),
        frame,
    ]
    .concat()
}

fn entry(words: &[&[u8]]) -> BytesMut {
    let mut entry = BytesMut::new();
    push_effects(
        &mut entry,
        std::iter::once(RequestBuffer::from_slices(words.iter().copied()).args()),
    );
    entry
}

pub fn check(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    assert!(Name::parse(&text).is_none_or(|name| name.to_string() == text));
    assert!(Head::parse(&text).is_none_or(|head| Head::parse(&head.encode()) == Some(head)));
    let (length, kind) = (data.len().to_string(), data.len() as u32 & 2);
    // This frame states its length, as a peer's does.
    let sized = [
        &[0x28, 0xb5, 0x2f, 0xfd, 0xa0],
        &(data.len() as u32).to_le_bytes()[..],
        &zstandard(kind, data)[6..],
    ]
    .concat();
    assert!(expand_entries(&sized).is_none_or(|entries| entries.len() == data.len()));
    assert!(expand_entries(data).is_none_or(|entries| entries.len() <= 512 * 1024));
    let block = entry(&[
        b"BLOCK",
        b"0",
        b"1",
        length.as_bytes(),
        &zstandard(kind, data),
        b"",
    ]);
    let snapshot = super::segment(
        [
            entry(&[b"STAMP", data, data, b"1"]),
            BytesMut::from(&[6, 0][..]),
            block,
        ]
        .into_iter(),
    );
    let segment = super::segment(data.split(|byte| *byte == b'\n').map(BytesMut::from));
    let files = [
        ("1.snapshot.kept", snapshot),
        ("1.log.zst", compressed::from_slice(&segment)),
        ("2.log.zst", damaged(data, &zstandard(kind, data))),
        (
            "3.log",
            [
                &compressed::from_slice(&segment)[..compressed::HEADER_BYTES],
                data,
            ]
            .concat(),
        ),
        ("4.log", [&segment, data].concat()),
    ];
    let disk = &mut MemoryDisk::default();
    disk.files
        .extend(files.map(|(name, bytes)| (format!("1.shard-0.{name}"), bytes)));
    disk.files.insert(
        "kevy.progress".into(),
        crate::manifest::sealed(format!("kevy progress 1\n{text}\n")).into(),
    );
    at_once(async {
        let listing = Listing::read(disk).await.expect("a track needs no layout");
        verify_snapshots(disk, &listing).await;
        let moment = Some(Moment::Until(1_700_000_000_000));
        for cut in Timeline::scan(disk, &listing, moment, Some(&mut |_, _, _| true))
            .await
            .cuts
        {
            _ = restore(disk, &cut, None).await;
        }
        let head = Head {
            generation: 1,
            snapshot: 1,
            segment: 4,
            position: u64::MAX,
            ..Head::default()
        };
        if let Ok(mut tail) = Tail::find(disk, head, |_, _| true).await {
            _ = tail.read_snapshot(disk, &mut |_| Ok(())).await;
            let mut visit = |step: Step<'_>| {
                if let Step::Entry(entry) = step {
                    let label = entry.changes().label();
                    label.into_iter().for_each(|it| _ = it.clients().count());
                }
                true
            };
            _ = tail.read(disk, head, &mut visit).await;
        }
        if let Ok(tail) = Tail::find(disk, head, |_, _| true).await {
            _ = tail.skip(disk, head, |time, _| time % 2 == 0).await;
        }
        _ = Track::resume(disk).await;
    });
}

//! Whatever comes over a keep-alive connection, at either end: no panic, and no lease from beyond the present.

#![no_main]

use kevy_elect::Timing;
use kevy_member::{KEEP_ALIVE_MAGIC, KeepAlives};
use kevy_proto::time::Instant;
use libfuzzer_sys::fuzz_target;
use std::sync::Arc;
use std::time::Duration;

fuzz_target!(|data: &[u8]| {
    let Some((&choice, data)) = data.split_first() else {
        return;
    };
    let mut now = Instant::default();
    let shared = Arc::new(KeepAlives::new(1));
    shared.start(0, 2, Timing::default());
    shared.hear(1, Some(0), now);
    let mut link = if choice & 1 == 0 {
        shared.connected(1, now)
    } else {
        shared
            .accepted(KEEP_ALIVE_MAGIC.into(), now)
            .expect("the first one")
    };
    let mut out = Vec::new();
    for piece in [&[][..]]
        .into_iter()
        .chain(data.chunks(1 + usize::from(choice / 2)))
    {
        now = now + Duration::from_millis(50);
        if link.step(piece, &mut out, || now).is_none() {
            break;
        }
    }
    for (_, contact) in shared.poll_contacts(&mut 0) {
        assert!(contact.echoed_at().max(contact.heard_at()) <= Some(now));
    }
});

//! Sends the output of a shard's connections, and closes those that have ended.

use crate::base::Slot;
use crate::shard::Shard;
use crate::shard::host::Host;
use crate::shard::host::Sent;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::io::IoSlice;

/// How many slices of a client's output one send takes.
const SLICES_PER_SEND: usize = 64;

#[inline]
pub(super) fn send_replies<H: Host>(shard: &mut Shard, host: &RefCell<H>) {
    while let Some(slot) = shard.poll_output() {
        send(shard, host, slot);
    }
    while let Some(slot) = shard.env.sockets().poll_end_of_output() {
        host.borrow_mut().end_output(slot);
    }
    while let Some(slot) = shard.poll_close() {
        let links = shard.lifecycle.keep_alive_links.as_mut();
        if let Some(link) = links.and_then(|links| links.release(slot)) {
            host.borrow_mut().keep_alive(slot, link);
        } else if let Some((to, peer)) = shard.env.sockets().take_passed(slot) {
            host.borrow_mut().pass_on(slot, to, peer);
        } else if shard.env.sockets().take_stopper(slot) && shard.is_shutting_down() {
            // The sender of `SHUTDOWN` may use the server's files once its connection closes, so it stays open until
            // the process exits.
            host.borrow_mut().close_at_exit(slot);
        } else {
            host.borrow_mut().close(slot);
        }
    }
}

pub(super) fn send<H: Host>(shard: &mut Shard, host: &RefCell<H>, slot: Slot) {
    while let Some((sent, offered)) = send_scattered(shard, host, slot) {
        let Sent::Bytes(count) = sent else {
            return shard.handle_send_failed(slot);
        };
        shard.handle_sent(slot, count);
        if count < offered {
            return;
        }
    }
    let output = shard.output(slot);
    if output.is_empty() {
        return;
    }
    let sent = host.borrow_mut().send_bytes(slot, output);
    match sent {
        Sent::Bytes(count) => shard.handle_sent(slot, count),
        Sent::Closed => shard.handle_send_failed(slot),
    }
}

/// Sends output of several slices with one vectored write. Returns the result and the number of bytes offered.
#[inline]
fn send_scattered<H: Host>(shard: &Shard, host: &RefCell<H>, slot: Slot) -> Option<(Sent, usize)> {
    let slices = shard.scattered_output(slot)?.take(SLICES_PER_SEND);
    let slices: SmallVec<[IoSlice<'_>; 4]> = slices.map(IoSlice::new).collect();
    let offered = slices.iter().map(|slice| slice.len()).sum();
    Some((host.borrow_mut().send_slices(slot, &slices), offered))
}

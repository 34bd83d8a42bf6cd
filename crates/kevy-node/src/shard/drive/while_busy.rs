//! The reduced event loop that runs during a slow script.

use super::{MESSAGES_PER_TURN, Pending, READ_BUFFER_BYTES, send_messages, send_replies};
use crate::base::Slot;
use crate::shard::Shard;
use crate::shard::connections::Owner;
use crate::shard::host::Host;
use crate::shard::host::{Event, Received};
use std::cell::RefCell;
use std::rc::Rc;

/// Lets the shard serve its clients while a script is slow.
pub(super) fn serve_while_busy<H: Host + 'static>(
    shard: &mut Shard,
    host: &Rc<RefCell<H>>,
    pending: &Pending,
) {
    let (host, pending) = (Rc::clone(host), Rc::clone(pending));
    let mut buffer = Vec::new();
    shard.set_busy_handler(move |shard| {
        // The buffer is allocated only now, since most shards never meet a slow script.
        buffer.resize(READ_BUFFER_BYTES, 0);
        // The session that runs the script is absent from the client table. Its output stays queued until the script ends.
        let announced: Vec<Slot> =
            std::iter::from_fn(|| shard.env.sockets().poll_output()).collect();
        let (present, at_work): (Vec<Slot>, _) = announced.into_iter().partition(|slot| {
            shard.clients.session(*slot).is_some() || shard.owner_of(*slot) != Owner::Clients
        });
        present
            .into_iter()
            .for_each(|slot| shard.env.sockets().announce(slot));
        // Accept sessions that have just moved to this shard, since one of them may send `SCRIPT KILL`.
        if shard.clients.has_mail(&shard.env) {
            shard.clients.adopt_mailed_sessions(&mut shard.env);
        }
        if shard.clients.has_arrivals() {
            shard.resume_arrivals();
        }
        let mut events: Vec<Event> = pending.borrow_mut().drain(..).collect();
        host.borrow_mut().poll_events(&mut events);
        for event in events {
            let later = handle_while_busy(shard, &host, event, &mut buffer);
            pending.borrow_mut().extend(later);
        }
        shard.review_deferred();
        for _ in 0..MESSAGES_PER_TURN {
            let received = host.borrow_mut().receive_message();
            let Some((from, message)) = received else {
                break;
            };
            shard.handle_message_while_busy(from, message);
        }
        while shard.advance_batches() {}
        send_messages(shard, &host);
        send_replies(shard, &host);
        at_work
            .into_iter()
            .for_each(|slot| shard.env.sockets().announce(slot));
    });
}

/// Handles an event during a slow script. Returns the event if it must wait for the script's end.
fn handle_while_busy<H: Host>(
    shard: &mut Shard,
    host: &RefCell<H>,
    event: Event,
    buffer: &mut [u8],
) -> Option<Event> {
    match event {
        Event::Connected { slot, peer } => shard.handle_connected(slot, peer),
        // Input from other servers waits until the script ends.
        Event::Readable(slot) if shard.owner_of(slot) != Owner::Clients => return Some(event),
        Event::Readable(slot) => {
            if !read_while_busy(shard, host, slot, buffer) {
                return Some(Event::Readable(slot));
            }
        }
        // The shutdown will save an RDB file, which must not hold a script's partial writes. So
        // defer it until the script ends, as Redis does.
        Event::ShutdownRequested if shard.saves_on_signal(host.borrow().is_interrupted()) => {
            return Some(event);
        }
        Event::ShutdownRequested => {
            shard.end_slow_scripts();
            shard.lifecycle.stop_flags.must_not_wait = true;
            return Some(event);
        }
        Event::Writable(_) | Event::NotConnected { .. } | Event::Disk { .. } => return Some(event),
    }
    None
}

/// Reads `slot` during a slow script. Returns false if it must be read again after the script.
fn read_while_busy<H: Host>(
    shard: &mut Shard,
    host: &RefCell<H>,
    slot: Slot,
    buffer: &mut [u8],
) -> bool {
    loop {
        if !shard.wants_bytes(slot) {
            return false;
        }
        let received = host.borrow_mut().receive_bytes(slot, buffer);
        match received {
            Received::Bytes(count) => {
                shard.handle_bytes_while_busy(slot, &buffer[..count]);
                if count < buffer.len() {
                    return true;
                }
            }
            Received::Nothing => return true,
            // A closed connection is cleaned up after the script.
            Received::Closed => return false,
        }
    }
}

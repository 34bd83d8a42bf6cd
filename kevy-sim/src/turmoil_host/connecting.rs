//! Connections that a shard asks for: one task each, which ends in the shard's inbox.

use super::connection::{Arrival, Inbox};
use crate::world::{spawn, timeout};
use kevy_node::host::{CONNECT_TIMEOUT, ConnectionKind, Event, MAX_CONNECTS, Peer};
use std::cell::Cell;
use std::io;
use std::rc::Rc;
use turmoil::net::TcpStream;

/// Begins to connect to `address`: `host:port` with a simulated host's name or IP. `under_way` counts for one shard.
pub(crate) fn connect(inbox: &Rc<Inbox>, under_way: &Rc<Cell<usize>>, number: u64, address: &str) {
    if under_way.get() >= MAX_CONNECTS {
        let reason = "too many connections are being made".to_owned();
        return inbox.report(Event::NotConnected { number, reason });
    }
    under_way.set(under_way.get() + 1);
    let (inbox, under_way, address) = (Rc::clone(inbox), Rc::clone(under_way), address.to_owned());
    spawn(async move {
        let made = make(number, &address).await;
        under_way.set(under_way.get() - 1);
        match made {
            Ok(arrival) => inbox.arrive(arrival),
            Err(error) => inbox.report(Event::NotConnected {
                number,
                // The text of turmoil's errors is but an address.
                reason: format!("{address}: {}", error.kind()),
            }),
        }
    });
}

async fn make(number: u64, address: &str) -> io::Result<Arrival> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    let local = stream.local_addr()?;
    let peer = Peer {
        door: ConnectionKind::Upstream(number),
        address: stream.peer_addr()?.to_string(),
        local_address: local.to_string(),
        local_ip: Some(local.ip()),
        connected_total: 0,
    };
    Ok(Arrival { stream, peer })
}

//! Chooses the connections that are to move to another shard, and carries their sockets there (decision 0028).

use super::super::balance::{Assigned, Balancer};
use super::{Arrival, Connection, Network};
use kevy_node::host::{Event, Peer, Slot};
use kevy_proto::ids::ShardId;
use mio::unix::SourceFd;
use rustix::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

/// Each read or write adds this many bytes to a connection's measured traffic, so that load balancing also accounts for the cost
/// of the system call.
const CALL_BYTES: usize = 512;
/// When rebalancing shards, a connection may move if its traffic is at most this multiple of the traffic still to be moved. At 2, the
/// move would only reverse the imbalance.
const OVERSHOOT: f64 = 1.5;

/// After this many traffic measurement periods, a shard updates its listeners again and, if inactive, retries moving its clients away.
const PERIODS_PER_RETRY: u32 = 8;

/// A connection on its way to a shard.
pub(crate) struct Incoming(Kind);

enum Kind {
    Accepted(Arrival),
    /// A migrated connection. Its session arrives in a separate message, which names this slot.
    Moved(Slot, Connection),
}

/// Where a connection is to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The active shard with the fewest clients. The connection moves only if the current shard is inactive or has more clients.
    Emptiest,
    Shard(usize),
}

/// A connection's traffic in the present period and the one before, as an estimate of the work that it causes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    period: u32,
    bytes: [usize; 2],
}

impl Traffic {
    #[inline]
    pub(super) fn add(&mut self, period: u32, bytes: usize) {
        if period != self.period {
            *self = Self {
                period,
                bytes: self.as_of(period),
            };
        }
        self.bytes[0] += CALL_BYTES + bytes;
    }

    fn as_of(self, period: u32) -> [usize; 2] {
        match period.wrapping_sub(self.period) {
            0 => self.bytes,
            1 => [0, self.bytes[0]],
            _ => [0, 0],
        }
    }
}

impl Network {
    /// Whether the shard has clients of the main port or the Unix socket.
    #[inline]
    pub(crate) fn has_clients(&self) -> bool {
        (self.balancer.as_ref()).is_some_and(|balancer| balancer.clients(balancer.own()) > 0)
    }

    /// Sets the current period for measuring traffic. Only this period and the previous one count.
    #[inline]
    pub(crate) fn set_period(&mut self, period: u32) {
        let before = std::mem::replace(&mut self.period, period);
        // If this shard no longer serves clients, retry moving them to other shards. One may have arrived just after the shard was
        // deactivated, or found the target's queue full.
        if period / PERIODS_PER_RETRY != before / PERIODS_PER_RETRY {
            self.take_role(false);
        }
    }

    /// Makes only the first `count` shards serve clients. With `evens_out`, also moves clients until each has the same number.
    pub(crate) fn set_active(&mut self, count: usize, evens_out: bool) {
        if let Some(balancer) = &mut self.balancer {
            balancer.set_targets(count);
        }
        self.take_role(evens_out);
    }

    pub(super) fn is_inactive(&self) -> bool {
        (self.balancer.as_ref()).is_some_and(|balancer| !balancer.is_target(balancer.own()))
    }

    /// Adjusts this shard's listeners and connections to whether it is among the shards that currently serve clients.
    #[cold]
    fn take_role(&mut self, evens_out: bool) {
        if let Err(error) = self.watch_listeners() {
            tracing::warn!("Registering a listener: {error}; trying again");
        }
        if evens_out || self.is_inactive() {
            for slot in self.movable().map(|(slot, _)| slot).collect::<Vec<_>>() {
                self.ask_to_move(slot, Destination::Emptiest);
            }
        }
    }

    /// Marks connections that carry about `share` of the recent traffic for migration to shard `to`.
    pub(crate) fn transfer(&mut self, to: usize, share: f64) {
        let weight = |connection: &Connection| {
            connection.traffic.as_of(self.period).iter().sum::<usize>() as f64
        };
        let weights = self
            .movable()
            .map(|(slot, connection)| (slot, weight(connection)));
        for slot in choose(weights.collect(), share) {
            self.ask_to_move(slot, Destination::Shard(to));
        }
    }

    /// Appends the connections that were marked for migration since the last call.
    #[inline]
    pub(crate) fn take_leaving(&mut self, leaving: &mut Vec<Slot>) {
        if !self.leaving.is_empty() {
            leaving.append(&mut self.leaving);
        }
    }

    /// Migrates a connection, and returns its new shard and slot. Implements
    /// [`Transport::move_connection`](kevy_node::host::Transport::move_connection).
    pub(crate) fn move_connection(&mut self, slot: Slot) -> Option<(ShardId, Slot)> {
        let (balancer, place) = (
            self.balancer.as_ref()?,
            self.connections.get_mut(slot.index())?,
        );
        let (own, emptiest) = (balancer.own(), balancer.emptiest());
        // The destination shard may have been chosen long ago, if the client was blocked. Check that the move still suits the
        // current set of active shards and their client counts.
        let to = match place.as_mut()?.destination.take()? {
            Destination::Shard(to) if balancer.is_target(to) => to,
            _ if !balancer.is_target(own) => emptiest,
            Destination::Emptiest if balancer.clients(emptiest) + 1 < balancer.clients(own) => {
                emptiest
            }
            Destination::Shard(_) | Destination::Emptiest => return None,
        };
        let mut moved = None;
        balancer.send(to, || {
            let socket = &mut SourceFd(&place.as_ref()?.socket.as_raw_fd());
            self.poll.registry().deregister(socket).ok()?;
            let (mut connection, new_slot) = (place.take()?, balancer.slots(to).take());
            connection.assigned = None;
            moved = Some((ShardId(to as u16), new_slot));
            Some(Incoming(Kind::Moved(new_slot, connection)))
        });
        self.closed.extend(moved.map(|_| slot));
        moved
    }

    /// Removes a connection from this shard without closing it. Returns its socket, and any bytes already read ahead.
    pub(crate) fn detach(&mut self, slot: Slot) -> Option<(OwnedFd, Vec<u8>)> {
        let unread = self.peek(slot).to_vec();
        let socket = self.connections.get_mut(slot.index())?.take()?.socket;
        self.closed.push(slot);
        let source = &mut SourceFd(&socket.as_raw_fd());
        self.poll.registry().deregister(source).ok()?;
        Some((Arc::into_inner(socket)?, unread))
    }

    /// Hands a connection to shard `to`. Implements [`Transport::pass_on`](kevy_node::host::Transport::pass_on). If the target's inbox is
    /// full, the connection is closed.
    pub(crate) fn pass_on(&mut self, slot: Slot, to: ShardId, peer: Peer) {
        if let Some((socket, _)) = self.detach(slot) {
            let counted = None;
            self.links.send(to.index(), || {
                Some(Arrival {
                    socket,
                    peer,
                    counted,
                })
            });
        }
    }

    /// Hands an accepted connection to the active shard with the fewest clients.
    pub(super) fn place(&mut self, arrival: Arrival, events: &mut Vec<Event>) {
        let Some(balancer) = &self.balancer else {
            return self.register(arrival, None, events);
        };
        if let Some((incoming, assigned)) = balancer.place(Incoming(Kind::Accepted(arrival))) {
            self.take_in(incoming, assigned, events);
        }
    }

    /// Takes the connections that other shards have handed to this one.
    #[inline]
    pub(super) fn take_incoming(&mut self, events: &mut Vec<Event>) {
        for (arrival, _) in self.links.take() {
            self.register(arrival, None, events);
        }
        let all = self.balancer.as_ref().map_or(Vec::new(), Balancer::take);
        for (incoming, assigned) in all {
            self.take_in(incoming, assigned, events);
        }
    }

    fn take_in(&mut self, Incoming(kind): Incoming, assigned: Assigned, events: &mut Vec<Event>) {
        match kind {
            Kind::Accepted(arrival) => self.register(arrival, Some(assigned), events),
            Kind::Moved(slot, mut connection) => {
                (connection.assigned, connection.is_blocked) = (Some(assigned), false);
                if let Some(ahead) = &mut connection.ahead {
                    ahead.note_edge();
                }
                // If registering fails, the socket is dropped, and the session sees a closed connection.
                self.insert(slot, connection);
            }
        }
    }

    fn ask_to_move(&mut self, slot: Slot, destination: Destination) {
        if let Some(connection) = &mut self.connections[slot.index()] {
            connection.destination = Some(destination);
            self.leaving.push(slot);
        }
    }

    fn movable(&self) -> impl Iterator<Item = (Slot, &Connection)> {
        let all = (0..).map(Slot).zip(&self.connections);
        all.filter_map(|(slot, other)| {
            Some((
                slot,
                other
                    .as_ref()
                    .filter(|connection| connection.assigned.is_some())?,
            ))
        })
    }
}

/// Chooses connections to migrate that carry about `share` of the total traffic. Heavy ones go first, so that few have to move.
fn choose(mut weights: Vec<(Slot, f64)>, share: f64) -> Vec<Slot> {
    let mut left = share * weights.iter().map(|(_, weight)| weight).sum::<f64>();
    weights.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    weights.retain(|(_, weight)| {
        let is_chosen = *weight > 0.0 && *weight <= OVERSHOOT * left;
        if is_chosen {
            left -= weight;
        }
        is_chosen
    });
    weights.into_iter().map(|(slot, _)| slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(weights: &[f64], share: f64) -> Vec<u32> {
        let weights = (0..).map(Slot).zip(weights.iter().copied()).collect();
        choose(weights, share).iter().map(|slot| slot.0).collect()
    }

    #[test]
    fn rebalancing_between_shards_moves_connections_with_half_of_the_traffic_and_no_idle_ones() {
        assert_eq!(chosen(&[0.0, 5.0, 5.0, 0.0, 5.0, 5.0], 0.5), [1, 2]);
        assert_eq!(chosen(&[45.0, 55.0], 0.5), [1]);
    }

    #[test]
    fn rebalancing_between_shards_moves_light_connections_instead_of_one_with_most_of_the_traffic()
    {
        assert_eq!(chosen(&[100.0], 0.5), [0; 0]);
        assert_eq!(chosen(&[1.0, 90.0, 2.0], 0.5), [2, 0]);
    }

    #[test]
    fn the_traffic_counter_of_a_connection_covers_only_the_current_and_previous_period() {
        let mut traffic = Traffic::default();
        traffic.add(7, 10);
        traffic.add(8, 20);
        assert_eq!(traffic.as_of(8), [CALL_BYTES + 20, CALL_BYTES + 10]);
        assert_eq!(traffic.as_of(9), [0, CALL_BYTES + 20]);
        assert_eq!(traffic.as_of(10), [0, 0]);
    }
}

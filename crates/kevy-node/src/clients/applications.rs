//! Adds up the load of clients by application, closed connections included. An application is a client name, or else a library and a host.

use super::{Clients, Session};
use crate::base::Env;
use kevy_log::clients::Client;
use kevy_proto::log::units::ClientDetails;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How many applications are told apart. Each is a series in the metrics.
const MOST_APPLICATIONS: usize = 128;
/// The name under which the rest are counted. No client can have it, because it contains a space.
const OTHERS: &str = "all others";
/// The time in which the weight of an application's earlier commands falls to a half.
const HALF_LIFE: Duration = Duration::from_secs(10);
/// How often a shard adds the load of its sessions.
const COUNT_EVERY: Duration = Duration::from_secs(1);

/// What some clients have made the server do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) commands: u64,
    pub(crate) micros: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl Load {
    fn zip(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            commands: with(self.commands, other.commands),
            micros: with(self.micros, other.micros),
            input_bytes: with(self.input_bytes, other.input_bytes),
            output_bytes: with(self.output_bytes, other.output_bytes),
        }
    }
}

#[derive(Debug, Default)]
struct Application {
    load: Load,
    /// The weighted number of its recent commands, and the half-life in which it has sent the last of them.
    recent: (u64, u64),
}

impl Application {
    fn weight(&self, period: u64) -> u64 {
        self.recent.0 >> period.saturating_sub(self.recent.1).min(63)
    }
}

/// The applications with the most load.
#[derive(Debug, Default)]
pub(super) struct Applications(BTreeMap<String, Application>);

impl Applications {
    fn add(&mut self, mut name: String, load: Load, now: Instant) {
        let period = now.nanos / HALF_LIFE.as_nanos() as u64;
        // Names often contain a process id, so one that has become quiet makes room for a busier one.
        if self.0.len() >= MOST_APPLICATIONS && !self.0.contains_key(&name) {
            let named = self.0.iter().filter(|(name, _)| *name != OTHERS);
            let quietest = named.min_by_key(|(_, it)| it.weight(period));
            match quietest.filter(|(_, it)| it.weight(period) < load.commands) {
                Some((quietest, _)) => _ = self.0.remove(&quietest.clone()),
                None => name = OTHERS.into(),
            }
        }
        let application = self.0.entry(name).or_default();
        application.load = application.load.zip(load, u64::saturating_add);
        application.recent = (application.weight(period) + load.commands, period);
    }
}

impl Session {
    fn application(&self) -> String {
        let text = |bytes: &[u8]| {
            String::from_utf8_lossy(&bytes[..bytes.len().min(ClientDetails::FIELD_BYTES)]).into()
        };
        match (&self.client.name[..], &self.client.library_name[..]) {
            (b"", b"") => format!("unnamed at {}", self.host()),
            (b"", library) => text(library) + " at " + self.host(),
            (name, _) => text(name),
        }
    }

    /// The application with the load that is not counted for it yet, if there is any.
    fn take_load(&mut self) -> Option<(String, Load)> {
        let load = Load {
            commands: self.client.requests,
            micros: self.client.time.as_micros() as u64,
            input_bytes: self.client.input_bytes,
            output_bytes: self.client.output_bytes,
        };
        let counted = std::mem::replace(&mut self.client.counted, load);
        (counted != load).then(|| (self.application(), load.zip(counted, u64::saturating_sub)))
    }
}

impl Clients {
    /// Adds the load of this shard's sessions to that of their applications, unless that was done a moment ago. The cron calls this.
    pub(crate) fn count_load_if_due(&mut self, env: &Env) {
        if self.load_counted_at + COUNT_EVERY <= env.now().monotonic {
            self.count_load(env);
        }
    }

    /// Adds the load of this shard's sessions to that of their applications.
    pub(crate) fn count_load(&mut self, env: &Env) {
        self.load_counted_at = env.now().monotonic;
        // The sessions of one application are added up first, which keeps the shared lock short.
        let mut loads = BTreeMap::<_, Load>::new();
        for (name, load) in (self.sessions.iter_mut().flatten()).filter_map(|it| it.take_load()) {
            let sum = loads.entry(name).or_default();
            *sum = sum.zip(load, u64::saturating_add);
        }
        for (name, load) in loads {
            (self.shared.applications.lock()).add(name, load, self.load_counted_at);
        }
    }

    pub(super) fn count_load_of(&self, env: &Env, session: &mut Session) {
        if let Some((name, load)) = session.take_load() {
            (self.shared.applications.lock()).add(name, load, env.now().monotonic);
        }
    }

    /// The load of each application, as far as the shards have counted it.
    pub(crate) fn applications(&self) -> Vec<(String, Load)> {
        let applications = self.shared.applications.lock();
        let loads = applications.0.iter();
        loads.map(|(name, it)| (name.clone(), it.load)).collect()
    }

    /// Forgets the load of all applications (`CONFIG RESETSTAT`).
    pub(crate) fn reset_applications(&self) {
        *self.shared.applications.lock() = Applications::default();
    }

    /// Must be called before a session's name or library changes.
    pub(crate) fn prepare_for_new_details(&self, env: &Env, session: &mut Session) {
        session.client.logged = None;
        // The commands with which a client introduces itself count under the name that it gives.
        if !session.client.name.is_empty() {
            self.count_load_of(env, session);
        }
    }

    /// The session's client, as the log names it.
    #[inline]
    pub(crate) fn logged_client<'a>(&self, session: &'a mut Session) -> &'a Arc<Client> {
        match session.client.logged {
            Some(ref client) => client,
            None => self.number_client(session),
        }
    }

    #[cold]
    fn number_client<'a>(&self, session: &'a mut Session) -> &'a Arc<Client> {
        let (client, origin) = (&mut session.client, session.forwarded.origin.as_deref());
        let details = ClientDetails {
            address: origin.unwrap_or(&session.peer.address).as_bytes(),
            name: &client.name,
            library: &client.library_name,
            version: &client.library_version,
        };
        let number = self.shared.logged_clients.fetch_add(1, Relaxed) + 1;
        client.logged.insert(Arc::new(Client::new(number, details)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(commands: u64) -> Load {
        Load {
            commands,
            ..Load::default()
        }
    }

    #[test]
    fn a_busy_application_is_named_however_many_quiet_ones_came_before() {
        let (mut table, now) = (Applications::default(), Instant::default());
        for number in 0..1000 {
            table.add(format!("worker-{number}"), commands(5), now);
        }
        table.add("reports".into(), commands(500), now);
        assert_eq!(table.0.len(), MOST_APPLICATIONS + 1);
        assert_eq!(table.0["reports"].load, commands(500));
        assert_eq!(
            table.0[OTHERS].load,
            commands(5 * (1000 - MOST_APPLICATIONS as u64))
        );
        table.add("later".into(), commands(1), now + 3 * HALF_LIFE);
        assert!(table.0.contains_key("later") && table.0.contains_key("reports"));
    }
}

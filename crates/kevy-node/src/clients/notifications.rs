//! Keyspace notifications: publishes key events as pub/sub messages (<https://redis.io/docs/latest/develop/use/keyspace-notifications/>).

use super::Clients;
use crate::base::Env;
use kevy_config::Settings;
use kevy_engine::{Event, EventClasses};
use kevy_proto::ids::ShardId;

/// The event classes that `notify-keyspace-events` enables.
fn wanted(settings: &Settings) -> EventClasses {
    settings.monitoring.notify_keyspace_events
}

/// Whether keyspace notifications are enabled.
pub(crate) fn notifies(env: &Env) -> bool {
    let classes = wanted(env.settings());
    classes.any(EventClasses::KEYSPACE) || classes.any(EventClasses::KEYEVENT)
}

/// Whether notifications caused by commands are enabled. Expiry and eviction do not count: they can happen at any time,
/// so they need no order across keys.
pub(super) fn notifies_of_commands(env: &Env) -> bool {
    const OF_COMMANDS: EventClasses = EventClasses::GENERIC
        .with(EventClasses::STRING)
        .with(EventClasses::LIST)
        .with(EventClasses::SET)
        .with(EventClasses::HASH)
        .with(EventClasses::SORTED_SET)
        .with(EventClasses::STREAM)
        .with(EventClasses::NEW)
        .with(EventClasses::OVERWRITTEN)
        .with(EventClasses::TYPE_CHANGED)
        .with(EventClasses::MISS);
    notifies(env) && wanted(env.settings()).any(OF_COMMANDS)
}

impl Clients {
    /// Publishes keyspace notifications for `events`, each paired with its database.
    #[cold]
    pub(super) fn notify(&mut self, env: &Env, events: Vec<(u32, Event)>) {
        if self.directory().is_empty() {
            return;
        }
        let classes = wanted(env.settings());
        for (database, event) in events {
            let (key, name) = (&event.key, event.name.as_bytes());
            let origin = env.is_node_local().then(|| env.map().owner_of_key(key));
            if classes.any(EventClasses::KEYSPACE) {
                self.gather_notification(origin, (b"__keyspace@", database), key, name);
            }
            if classes.any(EventClasses::KEYEVENT) {
                self.gather_notification(origin, (b"__keyevent@", database), name, key);
            }
        }
    }

    fn gather_notification(
        &mut self,
        origin: Option<ShardId>,
        (prefix, database): (&'static [u8], u32),
        topic: &[u8],
        message: &[u8],
    ) {
        let mut digits = itoa::Buffer::new();
        let channel = [prefix, digits.format(database).as_bytes(), b"__:", topic].concat();
        self.publish_from(origin, &channel, message, false);
    }
}

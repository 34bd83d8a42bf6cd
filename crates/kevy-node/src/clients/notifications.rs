//! Keyspace notifications: events of keys as messages of publish and subscribe
//! (<https://redis.io/docs/latest/develop/use/keyspace-notifications/>).

use super::Clients;
use crate::base::Env;
use kevy_config::Settings;
use kevy_engine::{Event, EventClasses};

/// The classes that the settings want.
fn wanted(settings: &Settings) -> EventClasses {
    settings.monitoring.notify_keyspace_events
}

impl Clients {
    /// Publishes events of keys.
    #[cold]
    pub(super) fn notify(&mut self, env: &Env, events: Vec<Event>) {
        let classes = wanted(env.settings());
        for event in events {
            let (key, name) = (&event.key, event.name.as_bytes());
            if classes.any(EventClasses::KEYSPACE) {
                self.gather_notification(b"__keyspace@0__:", key, name);
            }
            if classes.any(EventClasses::KEYEVENT) {
                self.gather_notification(b"__keyevent@0__:", name, key);
            }
        }
    }

    fn gather_notification(&mut self, prefix: &'static [u8], topic: &[u8], message: &[u8]) {
        let channel = [prefix, topic].concat();
        self.publish(&channel, message, false);
    }
}

//! The change feed: `CHANGES`, `kevy changes` and the readers of `kevy-client`.
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

mod mirrors;
mod programs;
mod replies;
mod resuming;

use kevy_client::{Change, ChangeBatch, Client, FromReply, Reply};
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::process::poll;
use kevy_tests::server::{Server, Spec};

/// The end of the configuration of a node or a member with the feed.
const ON: &str = "[persistence]\nchanges = true\n";

fn spec() -> Spec {
    Spec::threads(3).durable().arg("--changes").arg("yes")
}

fn server() -> Server {
    spec().start()
}

fn run_all(client: &mut Connection, lines: &str) {
    lines.split(';').for_each(|line| run(client, line.trim()));
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

/// The effect of each event, with spaces between its words.
fn effects(events: &[Change]) -> Vec<String> {
    let words = |event: &Change| text(&event.effect.join(&b' '));
    events.iter().map(words).collect()
}

/// A connection that calls `CHANGES` with the same options, and keeps its cursor.
struct Reader {
    client: Client,
    cursor: String,
    options: &'static str,
}

impl Reader {
    fn at(port: u16, cursor: &str, options: &'static str) -> Self {
        Self {
            client: Client::connect("127.0.0.1", port).unwrap(),
            cursor: cursor.into(),
            options,
        }
    }

    /// A reader of the changes from now on.
    fn now(port: u16, options: &'static str) -> Self {
        let mut reader = Self::at(port, "$", options);
        assert_eq!(reader.drain(), []);
        reader
    }

    fn call(&mut self) -> Result<Vec<Change>, String> {
        let line = format!("CHANGES {} {}", self.cursor, self.options);
        let reply = self
            .client
            .request(&line.split_whitespace().collect::<Vec<_>>())
            .unwrap();
        if let Reply::Error(error) = &reply {
            return Err(text(error));
        }
        let batch = ChangeBatch::from_reply(reply).unwrap();
        self.cursor = batch.cursor;
        Ok(batch.events)
    }

    /// Repeats the call for as long as the server asks for that.
    fn insist(&mut self) -> Result<Vec<Change>, String> {
        let is_passing =
            |error: &String| error.starts_with("TRYAGAIN") || error.starts_with("LOADING");
        let answer = poll(|| Some(self.call()).filter(|it| !it.as_ref().is_err_and(is_passing)));
        answer.unwrap_or_else(|| self.call())
    }

    /// The events of each reply, up to the commit point.
    fn replies(&mut self) -> Vec<Vec<Change>> {
        let mut replies = Vec::new();
        for _ in 0..100_000 {
            let (before, events) = (self.cursor.clone(), self.insist().unwrap());
            if !events.is_empty() {
                replies.push(events);
            } else if self.cursor == before {
                return replies;
            }
        }
        panic!("the feed does not end at {}", self.cursor);
    }

    fn drain(&mut self) -> Vec<Change> {
        self.replies().concat()
    }

    /// Reads until it has at least `count` events.
    fn take(&mut self, count: usize) -> Vec<Change> {
        let mut events = Vec::new();
        poll(|| {
            events.extend(self.drain());
            (events.len() >= count).then_some(())
        });
        events
    }
}

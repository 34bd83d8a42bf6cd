//! The clients that rename large values on a primary, and read them on every node.

use super::Play;
use super::actors::Visitor;
use crate::checks::renames::{Renamed, check};
use crate::client::Failure;
use crate::reply::{Reply, elements};
use crate::world::Bell;
use std::rc::Rc;

/// How many clients this takes: one renames and reads, one changes.
pub(super) const CLIENTS: u32 = 2;

/// Rings `renaming` before each request, and at its end.
pub(super) async fn rename(play: Rc<Play>, client: u32, renaming: Rc<Bell>) -> Result<(), Failure> {
    let ended = rename_and_read(&play, client, &renaming).await;
    renaming.ring();
    ended
}

async fn rename_and_read(play: &Play, client: u32, renaming: &Bell) -> Result<(), Failure> {
    let keys = Renamed::new("");
    let nodes = 0..=play.options().replicas;
    let mut visitors: Vec<_> = nodes.map(|node| Visitor::new(play, node, client)).collect();
    while !play.over.get() {
        let primary = &mut visitors[0];
        primary.pause().await;
        let requests = keys.renaming(&mut primary.rng);
        renaming.ring();
        primary.ask(requests).await?;
        for node in 0..visitors.len() {
            let replies = visitors[node].ask(keys.reading()).await?;
            let seen = replies
                .as_ref()
                .and_then(|replies| elements(replies.last()?));
            match seen.map(|seen| (check(seen), seen[0] == Reply::Null)) {
                Some((Err(violation), _)) => play.accuse(violation),
                Some((Ok(()), true)) if node == 0 => _ = visitors[0].ask(keys.making()).await?,
                Some(_) | None => {}
            }
        }
    }
    Ok(())
}

/// Makes a few changes while a rename is under way.
pub(super) async fn change(play: Rc<Play>, client: u32, renaming: Rc<Bell>) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, 0, client);
    while !play.over.get() {
        renaming.rung().await;
        for _ in 0..visitor.rng.below(4) {
            visitor.ask(Renamed::new("").changing()).await?;
        }
    }
    Ok(())
}

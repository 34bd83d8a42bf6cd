//! The clients that rename large values at a scope's writer, and read them on any member.

use super::{Play, forwarding};
use crate::checks::renames::{Renamed, check};
use crate::members::{AWAY, Scene, Visitor};
use crate::reply::{Reply, elements, request};
use crate::world::{Bell, sleep, spawn};
use std::rc::Rc;
use std::time::Duration;

/// Numbers of these clients begin above those of all others.
const FIRST_NUMBER: u32 = 200;
/// So that a full sync often begins while a value is staged.
const RENAMES_IN_A_ROW: usize = 3;

fn visitor(play: &Rc<Play>, number: u32) -> Visitor<Play> {
    let mut visitor = Visitor::new(play, number);
    visitor.greeting =
        forwarding::is_on(&play.context().options).then(|| request(["SCOPE", "NOFORWARD"]));
    visitor
}

/// Renames and reads in one scope, until it is told to end.
pub(super) async fn work(play: Rc<Play>, scope: usize) {
    let (keys, number) = (
        Renamed::new(&play.prefixes[scope]),
        FIRST_NUMBER + 3 * scope as u32,
    );
    let (mut writer, mut reader) = (visitor(&play, number), visitor(&play, number + 1));
    let renaming = Rc::new(Bell::default());
    spawn(change(
        visitor(&play, number + 2),
        scope,
        Rc::clone(&renaming),
    ));
    while !play.is_over() {
        let longest = play.options().pause_max.as_millis() as u64;
        sleep(Duration::from_millis(writer.rng.below(longest + 1))).await;
        let Some(node) = play.observer.writer(scope) else {
            sleep(AWAY).await;
            continue;
        };
        writer.go_to(node);
        for _ in 0..RENAMES_IN_A_ROW {
            let requests = match writer.rng.below(8) {
                0 => keys.moving(play.context().options.database(), &mut writer.rng),
                _ => keys.renaming(&mut writer.rng),
            };
            renaming.ring();
            writer.ask(requests).await;
        }
        if reader.rng.below(4) == 0 {
            reader.go_elsewhere();
        }
        let replies = reader.ask(keys.reading()).await;
        let seen = replies.as_ref().and_then(|all| elements(all.last()?));
        match seen.map(|seen| (check(seen), seen[0] == Reply::Null)) {
            Some((Err(violation), _)) => play.accuse(violation),
            Some((Ok(()), true)) => _ = writer.ask(keys.making()).await,
            Some(_) | None => {}
        }
    }
    renaming.ring();
}

/// Makes a few changes while a rename is under way.
async fn change(mut visitor: Visitor<Play>, scope: usize, renaming: Rc<Bell>) {
    let play = Rc::clone(&visitor.play);
    let keys = Renamed::new(&play.prefixes[scope]);
    while !play.is_over() {
        renaming.rung().await;
        visitor.go_to(play.observer.writer(scope).unwrap_or(visitor.node));
        for _ in 0..visitor.rng.below(3) {
            visitor.ask(keys.changing()).await;
        }
    }
}

//! After everything was healed: every scope has a writer to which all members lead, it has what clients were told, and nothing of any
//! move is left.

use super::Play;
use super::clients::Worker;
use crate::checks::Violation;
use crate::members::{PROGRESS, Scene};
use crate::turmoil_host::SimulatedDisk;
use crate::world::sleep;
use std::rc::Rc;
use std::time::Duration;

/// How long it may take until a client has found the writer, from wherever it begins.
const FOUND_WITHIN: Duration = Duration::from_secs(20);
/// How long members may take until nothing is left to be done.
const REST_WITHIN: Duration = Duration::from_secs(100);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// The keys of an unfinished move.
const STAGE_FILE: &str = "scope.stage";

/// Looks at what is there, and waits until members are at rest.
pub(super) async fn audit(play: &Rc<Play>, auditor: u32) -> Result<(), Violation> {
    let mut worker = Worker::new(play, auditor);
    for scope in 0..play.prefixes.len() {
        for client in 0..play.options().clients {
            // Each time from another member.
            worker.guess(scope, (client as usize + scope) % play.options().members);
            if !worker.inspect(client, scope, FOUND_WITHIN).await {
                let what = format!("no writer of '{}' was found", play.prefixes[scope]);
                return Err(Violation::new(PROGRESS, what));
            }
        }
    }
    let mut waited = Duration::ZERO;
    loop {
        let Some(unrest) = unrest(play) else {
            return Ok(());
        };
        if waited > REST_WITHIN {
            return Err(Violation::new("converges", unrest));
        }
        sleep(LOOK_AGAIN_AFTER).await;
        waited += LOOK_AGAIN_AFTER;
    }
}

/// What is still to be done; nothing if all is.
fn unrest(play: &Play) -> Option<String> {
    let disks = play.disks.borrow();
    let has_stage = |disk: &SimulatedDisk| disk.look(STAGE_FILE, |bytes| bytes.is_some());
    let left = disks.iter().position(has_stage);
    let left = left.map(|member| format!("n{member} keeps {STAGE_FILE}"));
    play.observer.unrest().or(left)
}

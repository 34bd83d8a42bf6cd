//! Scopes without followers survive volumes that are swapped, missing or mounted at the wrong member.

use super::{await_value, stop};
use kevy_tests::members::Members;
use kevy_tests::process;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ALL: [usize; 3] = [A, B, C];
const KEYS: [&str; 3] = ["x:k", "y:k", "z:k"];

fn start() -> Members {
    let members = Members::start_with_scopes(3, 2, ("x:=a,y:=b,z:=c", ""), "");
    for index in ALL {
        members.write(index, &format!("SET {} v", KEYS[index]));
    }
    members.writer_of("unscoped");
    members
}

#[test]
fn every_scope_has_its_writer_after_two_volumes_are_swapped_and_swapped_back() {
    let mut members = start();
    for _ in 0..2 {
        ALL.iter().for_each(|index| stop(&mut members, *index));
        members.swap_directories([A, B]);
        members = members.start_all();
        for index in ALL {
            members.write(index, &format!("SET {}2 v", KEYS[index]));
            await_value(&members, index, KEYS[index], "v");
        }
    }
}

#[test]
fn the_only_copy_of_a_scope_stays_in_a_file_on_a_wrongly_mounted_volume() {
    let mut members = start();
    ALL.iter().for_each(|index| stop(&mut members, *index));
    members.swap_directories([A, B]);
    members.wipe(B);
    let members = members.start_all();
    await_value(&members, B, "y:k", "v");
    process::poll(|| members.unreplicated(A).contains("y:k").then_some(())).unwrap();
}

#[test]
fn a_moved_scope_does_not_return_to_a_writer_that_starts_without_its_volume() {
    let mut members = start();
    stop(&mut members, C);
    members.write(B, "MOVE-SCOPE y: from b to a");
    let [of_a, of_b] = [A, B].map(|index| {
        stop(&mut members, index);
        let image = members.take_image(index);
        members.wipe(index);
        image
    });
    let mut members = members.start_all();
    members.await_reply(B, "SCOPE LIST", |reply| {
        reply.at("y:").text().contains("state=vacant")
    });
    for (index, volume) in [(A, of_a), (B, of_b)] {
        members.kill(index);
        members.restore_image(index, volume);
        members.start_again(index);
        members.write(A, "SET y:other v");
        let status = members.connect(A).run("MOVE-SCOPE y: STATUS");
        assert_eq!(status.at("state").text(), "none");
    }
    await_value(&members, A, "y:k", "v");
}

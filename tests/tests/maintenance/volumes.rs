//! Scopes without followers survive volumes that are swapped, missing or mounted at the wrong member.

use super::{await_value, stop};
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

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
fn a_scope_on_a_wrongly_mounted_volume_keeps_all_writes_when_the_mounts_are_corrected() {
    let mut members = start();
    ALL.iter().for_each(|index| stop(&mut members, *index));
    let volume_of_a = members.take_image(A);
    members.swap_directories([A, B]);
    members.wipe(B);
    members = members.start_all();
    await_value(&members, B, "y:k", "v");
    members.kill(A);
    members.start_again(A);
    members.write(B, "SET y:later v");
    await_value(&members, A, "y:later", "v");
    super::await_status(members.port(A), &[], 1, &["a keeps a copy of 'y:'"]);

    ALL.iter().for_each(|index| stop(&mut members, *index));
    members.swap_directories([A, B]);
    members.restore_image(A, volume_of_a);
    members = members.start_all();
    members.write(B, "SET y:last v");
    for (index, key) in [(A, "x:k"), (B, "y:k"), (B, "y:later")] {
        await_value(&members, index, key, "v");
    }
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

#[test]
fn a_group_in_which_no_member_has_its_own_volume_serves_no_scope_empty() {
    let mut members = start();
    ALL.iter().for_each(|index| stop(&mut members, *index));
    let volume_of_a = members.take_image(A);
    members.wipe(A);
    members.swap_directories([A, B]);
    members.swap_directories([B, C]);
    members = members.start_all();
    members.write(C, "SET z:later v");
    await_value(&members, B, "z:later", "v");
    members.await_reply(A, "SCOPE LIST", |reply| {
        reply.at("x:").text().contains("state=vacant")
    });
    members.kill(A);
    members.start_again(A);
    members.await_reply(A, "INFO replication", |reply| {
        reply.text().contains("scopes_directory_of:b")
    });

    ALL.iter().for_each(|index| stop(&mut members, *index));
    members.swap_directories([B, C]);
    members.swap_directories([A, B]);
    members.restore_image(A, volume_of_a);
    members = members.start_all();
    for index in ALL {
        let other = members.info(index, "scopes_directory_of");
        assert_eq!(other.unwrap_or_default(), "");
        await_value(&members, index, KEYS[index], "v");
    }
    await_value(&members, C, "z:later", "v");
}

#[test]
fn a_writer_on_an_image_from_before_its_last_term_refuses_reads() {
    let mut members = start();
    stop(&mut members, A);
    let image = members.take_image(A);
    members.start_again(A);
    members.write(A, "SET x:later v");
    stop(&mut members, A);
    members.restore_image(A, image);
    members.start_again(A);
    members.await_reply(A, "SCOPE LIST", |reply| {
        reply.at("x:").text().contains("state=vacant")
    });
    members.await_reply(A, "GET x:later", |reply| matches!(reply, Reply::Error(_)));
}

#[test]
fn a_swap_of_volumes_does_not_hold_up_the_removal_of_a_prefix() {
    let mut members = start();
    ALL.iter().for_each(|index| stop(&mut members, *index));
    members.swap_directories([B, C]);
    members.set_scopes("y:=b,z:=c", "");
    members = members.start_all();
    await_value(&members, members.writer_of("unscoped"), "x:k", "v");
}

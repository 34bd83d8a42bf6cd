//! Tests of changing `scopes`, on all members at once and by rolling restart.

use super::cluster::{A, B, C, misdirected};
use super::world::{Options, World, id, index_of};
use kevy_scope::{Answer, Mutation};

/// The `scopes` settings to switch between. Test keys end in random digits, so nested prefixes such as `p:1` always have keys.
pub(crate) const TABLES: [&str; 8] = [
    "p:=a|b, q:=c",
    "p:=a|b, p:1=c|a, q:=c",
    "p:=a|b, p:1=c, p:12=b, q:=c, *1=a",
    "p:=b|a, q:=a|c",
    "p:1=b, q:=c",
    "p=c|b, q:5=a",
    "q:=c",
    "",
];

fn busy(scopes: &'static str, options: Options) -> World {
    let mut world = World::new(Options { scopes, ..options });
    world.writes = 400;
    world.pass(10_000);
    world
}

fn servers() -> Options {
    Options {
        embedded: 0,
        ..Options::default()
    }
}

impl World {
    fn restart(&mut self, member: usize, downtime: u64) {
        self.crash(member);
        self.pass(downtime);
        self.start(member);
    }

    /// Checks that each scope ends up at its configured writer, with every accepted write.
    #[track_caller]
    pub(crate) fn check_settled(&mut self, what: &str) {
        self.writes = 0;
        self.pass(25_000);
        self.observer.acknowledged = self.observer.accepted.clone();
        self.check_healed();
        assert_eq!(self.observer.violation, None, "{what}");
        for (scope, row) in self
            .table
            .iter()
            .filter(|(of, _)| Some(*of) != self.table.unscoped())
        {
            assert_eq!(
                self.writers(scope),
                [index_of(row.writer)],
                "{what}\n{}",
                self.picture()
            );
        }
        for member in self.running() {
            assert_eq!(self.ownership(member).regions(), [], "{what}");
        }
    }
}

#[test]
fn simultaneous_edits_of_the_scope_table_lose_no_write() {
    for (from, to) in TABLES
        .into_iter()
        .flat_map(|from| TABLES.map(|to| (from, to)))
    {
        let mut world = busy(from, servers());
        world.push_table(to);
        [A, B, C].into_iter().for_each(|member| world.crash(member));
        [A, B, C].into_iter().for_each(|member| world.start(member));
        world.pass(10_000);
        world.check_settled(&format!("from '{from}' to '{to}'"));
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_rolling_change_of_scopes_keeps_the_writes_of_the_member_that_restarts_last() {
    for (from, to) in [(TABLES[0], TABLES[1]), (TABLES[1], TABLES[0])] {
        let mut world = busy(from, servers());
        world.push_table(to);
        for member in [C, B, A] {
            world.writes = 0;
            world.pass(1_000);
            world.restart(member, if member == A { 20_000 } else { 0 });
            world.writes = 400;
            world.pass(8_000);
        }
        world.check_settled(to);
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn while_scopes_settings_differ_clients_reach_the_writer_and_unchanged_scopes_fail_over() {
    let mut world = busy("p:=a|b, q:=c|b", servers());
    world.push_table("p:=a|b, p:2=c, q:=c|b");
    world.writes = 0;
    world.restart(B, 0);
    world.pass(8_000);
    let differing: Vec<_> = world.ownership(A).disagreeing().collect();
    assert_eq!(differing, [id(B)]);
    assert_eq!(
        (world.answer(A), world.answer(B)),
        (Answer::Here, misdirected(A))
    );
    for prefix in ["p:", "p:2"] {
        let now = world.clock(B);
        let refusal = world
            .process(B)
            .member
            .force_takeover(prefix.as_bytes(), now);
        assert!(refusal.is_err_and(|text| text.starts_with("ERR 'a' is up with another")));
    }
    let other = world.table.find(b"q:").expect("a scope");
    world.crash(C);
    world.pass(8_000);
    assert_eq!(world.writers(other), [B]);
    world.is_clean();
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_forced_takeover_succeeds_after_a_change_of_scopes_ended_the_last_writers_term() {
    let mut world = busy("p:=c", servers());
    let rest = world.table.unscoped().expect("a scope");
    assert_eq!(world.writers(rest), [A]);
    world.writes = 0;
    world.restart(A, 10_000);
    world.pass_until(|world| world.ownership(A).record(rest).holder == id(B));
    world.push_table("p:=c, q:=c");
    world.restart(B, 0);
    world.pass(1_000);
    [A, B, C].into_iter().for_each(|member| world.crash(member));
    world.start(A);
    world.pass(1_000);
    let now = world.clock(A);
    assert_eq!(world.process(A).member.force_takeover(b"*", now), Ok(()));
    world.heal();
    world.pass(25_000);
    assert_eq!(world.writers(world.table.unscoped().expect("a scope")), [A]);
}

#[test]
fn a_new_scope_first_accepts_writes_on_its_configured_writer() {
    let mut world = busy(TABLES[0], servers());
    world.push_table(TABLES[1]);
    [A, B, C]
        .into_iter()
        .for_each(|member| world.restart(member, 0));
    let scope = world.table.find(b"p:1").expect("a scope");
    world.pass_until(|world| !world.writers(scope).is_empty());
    assert_eq!(world.writers(scope), [C]);
}

#[test]
fn a_move_scope_stays_in_effect_until_the_configured_writer_of_that_prefix_changes() {
    let mut world = busy("p:=a, q:=c", servers());
    let scope = world.table.find(b"p:").expect("a scope");
    world.move_scope(scope, B);
    world.pass(3_000);
    for (table, writer) in [("p:=a, q:=b", B), ("p:=c, q:=b", C)] {
        world.push_table(table);
        [A, B, C]
            .into_iter()
            .for_each(|member| world.restart(member, 0));
        world.pass(15_000);
        assert_eq!(world.writers(scope), [writer]);
    }
    world.check_settled("at the end");
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn removing_a_scope_whose_writer_is_down_blocks_the_enclosing_scope_until_a_forced_takeover() {
    let mut world = busy("p:=a, p:1=c|b", servers());
    world.writes = 0;
    world.pass(1_000);
    world.push_table("p:=a");
    world.crash(C);
    [A, B]
        .into_iter()
        .for_each(|member| world.restart(member, 0));
    world.pass(20_000);
    let scope = world.table.find(b"p:").expect("a scope");
    assert_eq!(world.writers(scope), []);
    let missing: Vec<_> = world
        .ownership(A)
        .missing_prefixes(scope)
        .map(ToString::to_string)
        .collect();
    assert_eq!(missing, ["p:1"]);
    let now = world.clock(A);
    let refusal = world.process(A).member.force_takeover(b"p:1", now);
    assert!(refusal.is_err_and(|text| text.starts_with("ERR 'b' has a more recent copy")));
    let now = world.clock(B);
    assert_eq!(world.process(B).member.force_takeover(b"p:1", now), Ok(()));
    world.check_settled("without its writer");
}

#[test]
fn a_scope_refuses_writes_until_its_configured_writer_is_a_member() {
    let mut world = busy("p:=z|b, q:=c", servers());
    assert_eq!(
        [A, B, C].map(|member| world.answer(member)),
        [Answer::Fenced; 3]
    );
    world.push_table("p:=a|b, q:=c");
    [A, B, C]
        .into_iter()
        .for_each(|member| world.restart(member, 0));
    world.pass(10_000);
    world.check_settled("with a writer");
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn the_checker_reports_lost_writes_if_the_keys_of_a_removed_scope_are_not_merged() {
    let mutation = Mutation::SkipMerge;
    let mut world = busy(
        TABLES[1],
        Options {
            mutation,
            ..servers()
        },
    );
    world.push_table("p:=b, q:=c");
    world.cut.insert((C, A));
    world.pass(3_000);
    world.observer.acknowledged = world.observer.accepted.clone();
    [A, B, C]
        .into_iter()
        .for_each(|member| world.restart(member, 0));
    world.heal();
    world.pass(20_000);
    world.check_healed();
    assert!(
        world
            .observer
            .violation
            .is_some_and(|of| of.starts_with("no_lost_ack"))
    );
}

use super::*;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Given, Staged};

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn observer() -> Observer {
    let members = ["n0", "n1", "n2"].map(id);
    let table = ScopeTable::parse("a:=n0|n1, b:=n1", &members);
    let table = table.unwrap().unwrap();
    Observer::new(table, 3, &Rc::default())
}

fn check_name(observer: &Observer) -> Option<&'static str> {
    observer
        .findings
        .violation()
        .map(|violation| violation.check)
}

fn record(observer: &Observer, member: usize, change: impl Fn(&mut ScopeRecord)) {
    let mut record = observer.seen.borrow().stands[member][0].record.clone();
    change(&mut record);
    let memory = ScopeMemory {
        scopes: vec![record],
        ..ScopeMemory::empty(id(name_of(member)))
    };
    observer.see_memory(member, &memory);
}

const MOVE: MoveId = MoveId(7);

fn stage(record: &mut ScopeRecord) {
    let (from, term) = (id("n0"), Term(0));
    record.staged = Some(Staged {
        id: MOVE,
        from,
        term,
    });
}

fn give(record: &mut ScopeRecord) {
    let by_move = Some(MOVE);
    record.given = Some(Given {
        to: id("n2"),
        by_move,
    });
}

fn take(observer: &Observer, member: usize) {
    let scope = observer.table.find(b"a:").unwrap();
    observer.see_effect(member, &Effect::ApplyStage { id: MOVE, scope });
    record(observer, member, |record| {
        (record.staged, record.data) = (None, Some(Term(0)));
    });
}

#[test]
fn an_acknowledgement_of_a_former_writer_is_found() {
    let observer = observer();
    let bytes = format!(":0\r\n:{}\r\n", COUNT_FROM + 5);
    observer.open(0, 0, Term(0));
    observer.open(1, 1, Term(0));
    observer.see_reply(0, bytes.as_bytes());
    observer.open(1, 0, Term(1));
    observer.see_reply(1, bytes.as_bytes());
    assert_eq!(observer.writer(0), Some(1));
    assert_eq!(check_name(&observer), None);
    observer.see_reply(0, bytes.as_bytes());
    assert_eq!(check_name(&observer), Some("one_writer_per_prefix"));
}

#[test]
fn a_move_is_given_when_it_is_there_and_taken_when_it_is_given() {
    let observer = observer();
    record(&observer, 2, stage);
    record(&observer, 0, give);
    take(&observer, 2);
    assert_eq!(check_name(&observer), None);
}

#[test]
fn what_was_given_before_it_was_there_is_found() {
    let observer = observer();
    record(&observer, 0, give);
    assert_eq!(check_name(&observer), Some("ingest_all_or_nothing"));
}

#[test]
fn what_was_taken_and_not_given_is_found_and_the_other_way_round() {
    let taken = observer();
    record(&taken, 2, stage);
    take(&taken, 2);
    assert_eq!(check_name(&taken), Some("ingest_all_or_nothing"));
    let forgotten = observer();
    record(&forgotten, 2, stage);
    record(&forgotten, 0, give);
    record(&forgotten, 2, |record| record.staged = None);
    assert_eq!(check_name(&forgotten), Some("ingest_all_or_nothing"));
}

#[test]
fn a_target_with_newer_data_may_drop_an_uncommitted_stage_but_not_apply_it() {
    for (applies, found) in [(false, None), (true, Some("ingest_all_or_nothing"))] {
        let observer = observer();
        record(&observer, 1, |record| record.data = Some(Term(1)));
        record(&observer, 1, stage);
        if applies {
            let scope = observer.table.find(b"a:").unwrap();
            observer.see_effect(1, &Effect::ApplyStage { id: MOVE, scope });
        }
        record(&observer, 1, |record| record.staged = None);
        assert_eq!(check_name(&observer), found);
    }
}

#[test]
fn a_committed_move_may_be_dropped_only_after_a_takeover() {
    let cases = [(true, true), (true, false), (false, true)];
    for (has_majority, is_kept) in cases {
        let observer = observer();
        record(&observer, 2, stage);
        record(&observer, 0, give);
        record(&observer, 1, |record| {
            (record.term, record.holder) = (Term(1), id("n1"));
            record.data = is_kept.then_some(Term(1));
        });
        record(&observer, 2, |record| {
            record.staged = None;
            if has_majority {
                (record.term, record.holder) = (Term(1), id("n1"));
            }
        });
        assert_eq!(check_name(&observer).is_none(), has_majority && is_kept);
    }
}

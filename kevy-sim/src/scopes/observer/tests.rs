use super::*;
use kevy_proto::election::NodeId;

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
fn a_target_that_lacks_the_last_record_of_its_source_is_found() {
    for received in [None, Some(4), Some(5)] {
        let observer = observer();
        let scope = observer.table.find(b"a:").unwrap();
        let at = |stream, offset| StreamPosition { stream, offset };
        observer.see_notice(0, &Notice::Wrote(scope, at(1, 1)));
        (2..=5).for_each(|offset| observer.see_record(0, at(1, offset), &[]));
        if let Some(offset) = received {
            observer.see_notice(2, &Notice::Applied(scope, at(1, offset)));
        }
        observer.see_change(2, &Event::MovedHere { scope });
        observer.see_notice(2, &Notice::Wrote(scope, at(2, received.unwrap_or(0) + 1)));
        assert_eq!(
            check_name(&observer),
            (received != Some(5)).then_some("ingest_all_or_nothing")
        );
    }
}

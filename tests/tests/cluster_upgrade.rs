//! The directories that a cluster of release 0.1.0 left after a kill open whole (`tests/data/cluster-0.1.0/README.md`).

use kevy_tests::binary::repository;
use kevy_tests::members::Members;
use kevy_tests::reply::Reply;
use std::collections::BTreeSet;
use std::fs;

#[test]
fn a_killed_cluster_of_the_last_release_keeps_every_acknowledged_write() -> std::io::Result<()> {
    let fixture = repository().join("tests/data/cluster-0.1.0");
    let mut members = Members::new(3, 2, "min_replicas_to_write = 1\n");
    for (index, name) in ["a", "b", "c"].into_iter().enumerate() {
        for file in fs::read_dir(fixture.join(name))? {
            let file = file?;
            fs::copy(file.path(), members.directory(index).join(file.file_name()))?;
        }
        members.spawn(index);
    }
    members.write_everywhere("MSET {a}new new {b}new new");
    members.await_same();
    let acknowledged = fs::read_to_string(fixture.join("acknowledged.txt"))?;
    assert!(acknowledged.lines().count() >= 200);
    for index in 0..3 {
        let mut client = members.connect(index);
        let keys = client.run("KEYS *");
        let mut names: BTreeSet<String> = keys
            .items()
            .iter()
            .map(|key| key.text()["{a}".len()..].to_owned())
            .collect();
        names.extend(acknowledged.lines().map(str::to_owned));
        for name in names {
            let both = client.run(&format!("MGET {{a}}{name} {{b}}{name}"));
            assert_eq!(
                both.items(),
                [Reply::bulk(&name), Reply::bulk(&name)],
                "member {index}"
            );
        }
    }
    Ok(())
}

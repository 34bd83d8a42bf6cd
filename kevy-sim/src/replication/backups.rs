//! A client that takes backups of all nodes. Each must be a whole RDB file in which no transaction is half done.

use super::Play;
use super::actors::{GROUP, Visitor, group_key};
use crate::checks::{Violation, prefix};
use crate::client::{ANSWER_WITHIN, Failure};
use crate::turmoil_host::MAIN_PORT;
use crate::world::timeout;
use kevy_engine::rdb::file::{Fault, FileReader, Item, Step};
use kevy_engine::value::EncodingLimits;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

/// How many of its pauses lie between two backups.
const PAUSES: usize = 4;

pub(super) async fn back_up(play: Rc<Play>, client: u32) -> Result<(), Failure> {
    let mut visitor = Visitor::new(&play, 0, client);
    while !play.over.get() {
        for _ in 0..PAUSES {
            visitor.pause().await;
        }
        let node = super::NODES[visitor.rng.below(play.options().replicas as u64 + 1) as usize];
        // A node may be down, refuse, or crash meanwhile.
        if let Ok(Some(file)) = timeout(ANSWER_WITHIN, fetch(node)).await
            && let Err(what) = check(&file, &play)
        {
            play.accuse(Violation::new("backup_is_whole", format!("{node}: {what}")));
        }
    }
    Ok(())
}

/// The file, if its mark has come.
pub(crate) async fn fetch(node: &str) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect((node, MAIN_PORT)).await.ok()?;
    // The last request ends the connection after a refusal.
    let requests = b"REPLCONF capa eof rdb-only 1 rdb-stale allowed\r\nSYNC\r\nQUIT\r\n";
    stream.write_all(requests).await.ok()?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.ok()?;
    let (mark, rest) = bytes.strip_prefix(b"+OK\r\n$EOF:")?.split_at_checked(40)?;
    Some(rest.strip_prefix(b"\r\n")?.strip_suffix(mark)?.to_vec())
}

fn check(file: &[u8], play: &Play) -> Result<(), String> {
    for (database, keys) in read(file).map_err(|fault| fault.to_string())? {
        if database == prefix::DATABASE {
            prefix::check_backup(
                &play.context,
                keys.keys(),
                play.options().flush_permille > 0,
            )?;
        }
        if let Some((key, _)) = keys.iter().find(|(_, values)| values.len() > 1) {
            return Err(format!("{key} is there twice"));
        }
        for writer in 0..play.options().writers {
            let values = GROUP.map(|part| keys.get(&group_key(writer, part)));
            if values.iter().any(|value| *value != values[0]) {
                return Err(format!("the group of writer {writer} is {values:?}"));
            }
        }
    }
    Ok(())
}

/// The values of each key of a database; those of collections are left empty.
type Keys = BTreeMap<String, Vec<String>>;

pub(crate) fn read(file: &[u8]) -> Result<BTreeMap<u64, Keys>, Fault> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (mut reader, mut database) = (FileReader::new(EncodingLimits::default()), 0);
    let mut databases = BTreeMap::<_, Keys>::new();
    reader.push(file);
    loop {
        match reader.next()? {
            Step::Item(Item::Key(found)) => {
                let values = databases
                    .entry(database)
                    .or_default()
                    .entry(text(&found.key))
                    .or_default();
                values.push(text(found.value.string().unwrap_or_default()));
            }
            Step::Item(Item::Database(number)) => database = number,
            Step::Item(item) => {
                assert!(!matches!(item, Item::Unsupported(_)), "{item:?}");
            }
            Step::NeedsMore | Step::Ended => break,
        }
    }
    reader.end().map(|()| databases)
}

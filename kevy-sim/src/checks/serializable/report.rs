//! What a failed round looks like to whoever has to find the bug.

use super::blocked_clients;
use super::model::{Model, Refusal, State};
use crate::history::Operation;
use crate::reply::Reply;

/// The longest order that fits, and why no connection can go on from there.
pub(super) fn dead_end(model: &mut Model, prefix: &[usize]) -> String {
    let mut lines = vec!["no serial order exists\nthe longest order that fits:".to_owned()];
    let mut state = model.start();
    for &index in prefix {
        let Ok(next) = model.step(&state, index) else {
            break;
        };
        let mut list = |index, note: &str| {
            lines.extend(
                model
                    .command(&state, index)
                    .map(|c| line(c.operation) + note),
            );
        };
        list(
            index,
            if next.blocked.contains(&index) {
                " (blocks here)"
            } else {
                ""
            },
        );
        for &other in &state.blocked {
            if other != index && !next.blocked.contains(&other) {
                list(other, " (served here)");
            }
        }
        state = next;
    }
    lines.push("nothing can come next:".to_owned());
    lines.extend((0..model.connections.len()).filter_map(|index| obstacle(model, &state, index)));
    lines.join("\n")
}

fn obstacle(model: &mut Model, state: &State, index: usize) -> Option<String> {
    let why = match model.step(state, index).err()? {
        Refusal::Finished => {
            let frame = text(&model.frame(state, index)?.reply);
            let client = model.connections[index].client;
            return Some(format!("  client {client} has yet to be sent {frame}"));
        }
        Refusal::RealTime => {
            let moment = model.horizon(state)?.returned;
            format!("must follow what was received at {moment}")
        }
        Refusal::Clock => format!("has seen a time before {}", state.unix_millis?),
        Refusal::Blocked => "is blocked and cannot time out yet".to_owned(),
        Refusal::TooFewBlocked => format!("only {} are blocked", state.blocked.len()),
        Refusal::Mismatch {
            connection,
            expected,
            received,
        } => {
            let (client, expected) = (model.connections[connection].client, text(&expected));
            let received = received.map_or("nothing".to_owned(), text);
            format!("one shard sends client {client} {expected}, but it received {received}")
        }
    };
    let command = line(model.command(state, index)?.operation);
    Some(format!("{command}\n      {why}"))
}

/// The whole round, connection by connection.
pub(super) fn history(round: &[Operation]) -> String {
    let mut operations: Vec<_> = round.iter().filter(|o| o.name() != "HELLO").collect();
    operations.sort_by_key(|o| {
        (
            o.session,
            o.outcome.as_ref().map_or(u64::MAX, |o| o.returned),
        )
    });
    let lines: Vec<_> = operations.into_iter().map(line).collect();
    format!("the round, with [sent, received]:\n{}", lines.join("\n"))
}

fn line(operation: &Operation) -> String {
    let word = |index| match operation.text(index) {
        word if word.contains(' ') => format!("\"{word}\""),
        word => word.to_owned(),
    };
    let words: Vec<_> = (0..operation.request.len()).map(word).collect();
    let (client, sent, request) = (operation.client, operation.invoked, words.join(" "));
    let Some(outcome) = &operation.outcome else {
        return format!("  client {client} [{sent}, never] {request}");
    };
    let (received, reply) = (outcome.returned, text(&outcome.reply));
    if operation.is_message() {
        return format!("  client {client} [-, {received}] {reply}");
    }
    format!("  client {client} [{sent}, {received}] {request} -> {reply}")
}

fn text(reply: &Reply) -> String {
    if let Some(count) = blocked_clients(reply) {
        return format!("blocked_clients:{count}");
    }
    match reply {
        Reply::Simple(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Error(text) => format!("-{}", String::from_utf8_lossy(text)),
        Reply::Bulk(text) => format!("\"{}\"", text.escape_ascii()),
        Reply::Integer(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::NullArray => "nil-array".to_owned(),
        Reply::Array(elements) | Reply::Push(elements) => {
            let elements: Vec<_> = elements.iter().map(text).collect();
            let mark = if matches!(reply, Reply::Push(_)) {
                ">"
            } else {
                ""
            };
            format!("{mark}[{}]", elements.join(", "))
        }
        Reply::Double(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Verbatim { .. }
        | Reply::Map(_)
        | Reply::Set(_) => format!("{reply:?}"),
    }
}

//! Turns the events of a reply into JSON lines.

use crate::json::{line, word};
use kevy_proto::changes::{Change, ChangeBatch, KeyValue};
use kevy_proto::resp::Reply;
use serde_json::{Value, json};

/// One line for each event. The last has the cursor, from which a consumer of the lines can resume.
pub(super) fn of(batch: &ChangeBatch) -> String {
    let mut text = String::new();
    for (number, change) in (1..).zip(&batch.events) {
        let mut object = event(change);
        if number == batch.events.len() {
            object["cursor"] = batch.cursor.as_str().into();
        }
        text += &line(&object);
        text.push('\n');
    }
    text
}

fn event(change: &Change) -> Value {
    let mut object = json!({
        "id": change.id,
        "time": change.time_ms,
        "db": change.database,
        "key": change.key.as_deref().map(word),
        "cause": change.cause,
        "client": change.client,
        "command": change.command,
        "partial": change.is_partial,
    });
    object["effect"] = change
        .effect
        .iter()
        .map(|argument| word(argument))
        .collect();
    if let Some(KeyValue {
        kind,
        contents,
        deadline_ms,
        ..
    }) = &change.value
    {
        object["type"] = kind.as_str().into();
        object["expires"] = (*deadline_ms).into();
        object["value"] = value(contents);
    }
    object
}

/// A value has the shape of its reply in RESP2.
fn value(reply: &Reply) -> Value {
    if let Reply::Array(items) = reply {
        items.iter().map(value).collect()
    } else {
        reply.as_bytes().map_or(Value::Null, |bytes| word(bytes))
    }
}

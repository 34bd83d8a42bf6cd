//! Compares the `JSON.*` commands with a plain model, on documents of all representations.

mod limits;
mod plain;

use crate::runner::{NOW, empty, replay};
use bytes::BytesMut;
use fastrand::Rng;
use kevy_engine::commands::CommandIndex;
use kevy_engine::{Context, Effects, Keyspace};
use kevy_json::{CommandPieces, Strictness, TextPieces};
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use plain::{Json, Step, random_name, random_string};
use proptest::prelude::*;

struct Engine {
    commands: CommandIndex,
    keyspace: Keyspace,
    effects: Effects,
}

impl Engine {
    fn on(keyspace: Keyspace) -> Self {
        Self {
            commands: CommandIndex::default(),
            keyspace,
            effects: Effects::on(),
        }
    }

    /// An engine whose key `k` holds `text`.
    fn with(text: &str) -> Self {
        let mut engine = Self::on(Keyspace::new(1));
        assert_eq!(engine.call(&["JSON.SET", "k", "$", text]), "+OK");
        engine
    }

    /// Returns the lines of the RESP3 reply, without the headers of lists and strings, joined by spaces.
    fn call(&mut self, words: &[&str]) -> String {
        let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        let command = self.commands.find(request.args()).expect("a command");
        let mut out = BytesMut::new();
        let reply = Encoder::new(&mut out, RespVersion::V3);
        let _replied = Context::new(&mut self.keyspace, reply, &mut self.effects, NOW)
            .run(command, request.args());
        let lines = str::from_utf8(&out).expect("UTF-8").lines();
        lines
            .filter(|line| !line.starts_with(['*', '$']))
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn text(&mut self) -> String {
        self.call(&["JSON.GET", "k"])
    }
}

/// One command, on the engine and on the model.
struct Round<'a> {
    engine: &'a mut Engine,
    model: &'a mut Json,
    path: String,
    matches: Vec<Vec<usize>>,
}

impl Round<'_> {
    fn expect(&mut self, command: &str, operands: &[String], reply: &str) {
        let mut words = vec![command, "k", &self.path];
        words.extend(operands.iter().map(String::as_str));
        assert_eq!(self.engine.call(&words), reply, "{words:?}");
    }

    /// Changes each match in the model, later and inner ones first. Returns the list of replies.
    fn change(&mut self, change: impl Fn(&mut Json) -> Option<String>) -> String {
        let mut order: Vec<usize> = (0..self.matches.len()).collect();
        order.sort_by_key(|rank| std::cmp::Reverse(&self.matches[*rank]));
        let mut replies = vec![String::new(); order.len()];
        for rank in order {
            replies[rank] = change(self.model.at(&self.matches[rank])).unwrap_or("_".to_owned());
        }
        replies.join(" ")
    }

    fn get(&mut self) {
        let texts: Vec<String> = self
            .matches
            .iter()
            .map(|location| self.model.at(location).to_string())
            .collect();
        self.expect("JSON.GET", &[], &format!("[{}]", texts.join(",")));
    }

    fn store(&mut self, command: &str, value: &Json) {
        self.change(|old| {
            if command == "JSON.MERGE" {
                old.merge(value);
            } else {
                old.clone_from(value);
            }
            None
        });
        self.expect(command, &[value.to_string()], "+OK");
    }

    fn add_member(&mut self, name: String, value: &Json) {
        let parent = self.model.at(&self.matches[0]);
        let is_new = parent.is_object() && parent.position(&name).is_none();
        if is_new {
            parent.items_mut().push((name.clone(), value.clone()));
        }
        self.path += &Step::Name(name).text();
        self.expect(
            "JSON.SET",
            &[value.to_string(), "NX".to_owned()],
            if is_new { "+OK" } else { "_" },
        );
    }

    fn delete(&mut self) {
        self.matches.sort();
        self.matches
            .dedup_by(|inner, outer| inner.starts_with(outer));
        for location in self.matches.iter().rev() {
            let (position, parent) = location.split_last().expect("not the root");
            self.model.at(parent).items_mut().remove(*position);
        }
        self.expect("JSON.DEL", &[], &format!(":{}", self.matches.len()));
    }

    fn insert(&mut self, index: Option<usize>, values: &[Json]) {
        let command = if index.is_some() {
            "JSON.ARRINSERT"
        } else {
            "JSON.ARRAPPEND"
        };
        let operands: Vec<String> = index
            .iter()
            .map(usize::to_string)
            .chain(values.iter().map(Json::to_string))
            .collect();
        let is_short = |value: &Json| value.is_array() && Some(value.items().len()) < index;
        if self
            .matches
            .iter()
            .any(|location| is_short(self.model.at(location)))
        {
            return self.expect(command, &operands, "-ERR index out of bounds");
        }
        let reply = self.change(|array| {
            let items = array.is_array().then(|| array.items_mut())?;
            let at = index.unwrap_or(items.len());
            items.splice(
                at..at,
                values.iter().map(|value| (String::new(), value.clone())),
            );
            Some(format!(":{}", items.len()))
        });
        self.expect(command, &operands, &reply);
    }

    fn pop(&mut self, index: usize) {
        let reply = self.change(|array| {
            let items = array.is_array().then(|| array.items_mut())?;
            Some(
                items
                    .remove(index.min(items.len().checked_sub(1)?))
                    .1
                    .to_string(),
            )
        });
        self.expect("JSON.ARRPOP", &[index.to_string()], &reply);
    }

    fn trim(&mut self, start: usize, stop: usize) {
        let reply = self.change(|array| {
            let items = array.is_array().then(|| array.items_mut())?;
            *items = items.drain(..).take(stop + 1).skip(start).collect();
            Some(format!(":{}", items.len()))
        });
        self.expect(
            "JSON.ARRTRIM",
            &[start.to_string(), stop.to_string()],
            &reply,
        );
    }

    fn append(&mut self, suffix: &str) {
        let reply = self.change(|value| {
            let Json::String(text) = value else {
                return None;
            };
            *text += suffix;
            Some(format!(":{}", text.len()))
        });
        self.expect("JSON.STRAPPEND", &[format!("{suffix:?}")], &reply);
    }

    fn increment(&mut self, by: i64) {
        let reply = self.change(|value| {
            let Json::Integer(number) = value else {
                return None;
            };
            *number += by;
            Some(format!(":{number}"))
        });
        self.expect("JSON.NUMINCRBY", &[by.to_string()], &reply);
    }
}

fn run_random_command(engine: &mut Engine, model: &mut Json, random: &mut Rng) {
    let steps = model.random_path(random);
    let is_definite = steps.iter().all(|step| {
        matches!(step, Step::Name(_))
            || matches!(step, Step::Indexes(indexes) if indexes.len() == 1)
    });
    let path = steps
        .iter()
        .fold("$".to_owned(), |path, step| path + &step.text());
    let mut round = Round {
        matches: model.matches(&steps),
        engine,
        model,
        path,
    };
    let Some(first) = round.matches.first() else {
        return round.get();
    };
    let len = round.model.at(first).items().len();
    let size = [1, 8, 300][random.usize(..3)] / round.matches.len();
    let (index, value) = (random.usize(..=len), Json::random(random, size));
    let elements: Vec<Json> = (0..=size / 3).map(|_| Json::random(random, 1)).collect();
    // Do not overwrite the document's root once it has three items, so that the random changes accumulate.
    let may_replace = !steps.is_empty() || len < 3;
    match random.u8(..12) {
        0..6 if matches!(steps.last(), Some(Step::Between(..))) => {
            round.increment(random.i64(-70_000..70_000));
        }
        0 if may_replace => round.store("JSON.SET", &value),
        1 if may_replace => round.store("JSON.MSET", &value),
        2 | 3 if may_replace || (value.is_object() && round.model.is_object()) => {
            round.store("JSON.MERGE", &value);
        }
        4 if is_definite => round.add_member(random_name(random), &value),
        5 | 6 if !steps.is_empty() => round.delete(),
        7 => round.insert(
            random.bool().then_some(index),
            &[vec![value], elements].concat(),
        ),
        8 => round.pop(index),
        9 => round.trim(index / 2, random.usize(..=2 * len)),
        10 => round.append(&random_string(random)),
        _ => round.get(),
    }
}

/// Checks that serializing a document in chunks of `bytes`, both as JSON text and as commands, reproduces it.
fn check_pieces(text: &str, bytes: usize) {
    let document = kevy_json::parse(text.as_bytes(), Strictness::Stored, None)
        .expect("JSON")
        .document;
    let (mut pieces, mut joined) = (TextPieces::new(&document), Vec::new());
    while !pieces.write(bytes, &mut joined) {}
    assert_eq!(str::from_utf8(&joined), Ok(text));

    let (mut pieces, mut effects) = (CommandPieces::new(&document), Effects::on());
    while !pieces.emit(bytes, &mut |name, path, values| {
        effects.emit(&[&[name.as_bytes(), b"k", path], values].concat());
    }) {}
    // Replay in a normal keyspace, so that the commands must pass the same limits as a client's, as they must on a Redis replica.
    let mut rebuilt = Engine::on(Keyspace::new(2));
    replay(&mut rebuilt.keyspace, &effects);
    assert_eq!(rebuilt.text(), text);
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(48) })]

    #[test]
    fn json_documents_match_the_model_also_when_copied_or_replayed_from_the_log(seed: u64) {
        let random = &mut Rng::with_seed(seed);
        let mut model = Json::random(random, 400);
        let mut engine = Engine::with(&model.to_string());
        for _ in 0..12 {
            let before = model.to_string();
            engine.call(&["COPY", "k", "copy", "REPLACE"]);
            (0..10).for_each(|_| run_random_command(&mut engine, &mut model, random));
            assert_eq!(engine.text(), model.to_string());
            assert_eq!(engine.call(&["JSON.GET", "copy"]), before);
        }
        check_pieces(&model.to_string(), 1 << random.u32(3..14));

        let mut replica = Engine::on(empty());
        replay(&mut replica.keyspace, &engine.effects);
        assert_eq!(replica.text(), model.to_string());

        let mut unused = Engine::with("1");
        engine.call(&["DEL", "copy"]);
        engine.call(&["JSON.DEL", "k"]);
        unused.call(&["DEL", "k"]);
        assert_eq!(engine.keyspace.used_bytes(), unused.keyspace.used_bytes());
    }
}

#[test]
fn a_large_object_keeps_its_order_while_it_grows_and_shrinks() {
    let (mut engine, mut random) = (Engine::with("{}"), Rng::with_seed(1));
    let (empty_bytes, mut names) = (engine.keyspace.used_bytes(), Vec::new());
    for number in 0.. {
        if names.is_empty() && number > 4000 {
            break;
        } else if names.is_empty() || random.u8(..4) < if number < 4000 { 3 } else { 1 } {
            names.push(format!("n{number}"));
            assert_eq!(
                engine.call(&["JSON.SET", "k", &format!("n{number}"), "1", "NX"]),
                "+OK"
            );
        } else {
            let name = names.remove(random.usize(..names.len()));
            assert_eq!(engine.call(&["JSON.DEL", "k", &name]), ":1");
        }
        if number % 500 == 0 {
            assert_eq!(engine.call(&["JSON.OBJKEYS", "k"]), names.join(" "));
        }
    }
    assert_eq!(engine.keyspace.used_bytes(), empty_bytes);
}

#[test]
fn a_duplicate_object_key_keeps_its_first_position_and_its_last_value() {
    for count in [1, 62, 63, 64, 1000] {
        let between = (0..count)
            .map(|number| format!("\"n{number}\":0"))
            .collect::<Vec<_>>()
            .join(",");
        let mut engine = Engine::with(&format!(r#"{{"a":1,{between},"\u0061":2}}"#));
        assert_eq!(engine.text(), format!(r#"{{"a":2,{between}}}"#));
    }
}

#[test]
fn a_small_change_of_a_large_document_logs_only_the_request() {
    let mut engine = Engine::with(&format!("[{}0]", r#"{"a":[1],"s":"x"},"#.repeat(20_000)));
    for request in [
        "JSON.SET k $[9000].s 1",
        "JSON.NUMINCRBY k $[9000].s 1",
        "JSON.ARRINSERT k $ 5 1",
        "JSON.DEL k $[7]",
    ] {
        engine.effects.clear();
        engine.call(&request.split(' ').collect::<Vec<_>>());
        let logged = engine
            .effects
            .iter()
            .map(|effect| crate::readable::request(effect.iter()));
        assert_eq!(logged.collect::<Vec<_>>(), [request]);
    }
}

#[test]
fn large_deleted_json_subtrees_are_freed_lazily() {
    let text = format!(r#"{{"a":[{}0]}}"#, "123456,".repeat(20_000));
    for request in [
        "JSON.SET k $ 1",
        "JSON.SET k a 1",
        "JSON.DEL k a",
        "JSON.CLEAR k a",
        "JSON.ARRTRIM k a 0 1",
        r#"JSON.MERGE k $ {"a":null}"#,
    ] {
        let mut engine = Engine::with(&text);
        engine.keyspace.want_garbage(true);
        engine.call(&request.split(' ').collect::<Vec<_>>());
        assert_eq!(engine.keyspace.take_garbage().len(), 1, "{request}");
    }
}

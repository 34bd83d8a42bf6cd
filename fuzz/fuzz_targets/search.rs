//! The arguments of `FT.*` commands with their queries and expressions, the values of documents, and saved graphs.
//!
//! The input is one command, with a line for each word. `PUT` indexes a hash, and `LOAD` a piece of a graph. A query must stay
//! within its memory budget, and end soon after its timeout.
#![no_main]

use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion, reply_length};
use kevy_search::{
    Content, Cursors, Defaults, Definition, Env, Hash, Index, Pool, Request, Source, Statistics,
    Synonyms,
};
use std::borrow::Cow;
use std::sync::Arc;

mod bounds;

/// The budget of a query. Its parser and its automata may take `SPARE_BYTES` beside that.
const QUERY_BYTES: u64 = 1 << 20;
const SPARE_BYTES: u64 = 32 << 20;

const CREATE: &[u8] = b"FT.CREATE i LANGUAGE_FIELD language SCHEMA t TEXT INDEXEMPTY u TEXT WEIGHT 2 SORTABLE g TAG INDEXMISSING n NUMERIC \
l GEO s GEOSHAPE FLAT v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";
/// Each is the key of a hash, and also spells its fields.
const KEYS: [&[u8]; 3] = [
    b"t\nx y running\nu\nDogs\ng\nx,y\nn\n1\nl\n1,2\nv\nabcd\ns\nPOLYGON((0 0,4 0,0 4,0 0))",
    b"t\ny x x\ng\ny\nn\n-2.5\nv\n1234\ns\nPOINT(1 1)",
    b"t\n\nu\ndog x\nv\nabcd",
];

fn split(text: &[u8], separator: u8) -> RequestBuffer {
    RequestBuffer::from_slices(text.split(|byte| *byte == separator))
}

struct Fields<'a>(Args<'a>);

impl Fields<'_> {
    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().zip(self.0.iter().skip(1)).step_by(2)
    }
}

impl Hash for Fields<'_> {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.pairs()
            .find(|(name, _)| *name == field)
            .map(|(_, value)| value.into())
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.pairs().for_each(|(name, value)| visit(name, value));
    }
}

struct Keys;

impl Source for Keys {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Content<'_>)) {
        visit(Content::Hash(&Fields(split(key, b'\n').args())));
    }
}

fn fill(mut index: Index, keys: &[&[u8]]) -> Index {
    for key in keys {
        Keys.read(key, &mut |content| _ = index.put(key, content, None));
    }
    while !index.finish_loading() {}
    index
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| bounds::check(QUERY_BYTES + SPARE_BYTES, || run(input)));

fn run(input: &[u8]) {
    let (definition, mut synonyms) = Definition::parse(split(CREATE, b' ').args()).unwrap();
    let (definition, pool) = (Arc::new(definition), Arc::new(Pool::default()));
    pool.set_limit(QUERY_BYTES, 0);
    let empty = || Index::new(definition.clone());
    let command = split(input, b'\n');
    let args = command.args();
    let rest = input.get(args.at(0).len() + 1..).unwrap_or_default();
    match args.at(0) {
        b"FT.CREATE" => check_definition(Definition::parse(args)),
        b"FT.ALTER" => {
            check_definition(definition.altered(args).map(|altered| (altered, synonyms)))
        }
        b"FT.SYNUPDATE" => check_definition(
            synonyms
                .update(args)
                .map(|()| ((*definition).clone(), synonyms)),
        ),
        b"PUT" => check_memory(empty(), &[KEYS[0], rest]),
        b"LOAD" => {
            let mut index = empty();
            let _ = index.load_graphs(rest);
            check_memory(index, &KEYS);
        }
        _ => {
            let defaults = Defaults {
                dialect: 2,
                ..Defaults::default()
            };
            let version = [RespVersion::V2, RespVersion::V3][input.len() % 2];
            let answer = |indexes: &[Index]| {
                answer(
                    &Request::parse((&definition, &synonyms), args, &defaults, &pool)?,
                    indexes,
                    version,
                )
            };
            let Ok(whole) = answer(&[fill(empty(), &KEYS)]) else {
                return;
            };
            assert_eq!(reply_length(&whole), Ok(Some(whole.len())));
            if let Ok(divided) = answer(&KEYS.map(|key| fill(empty(), &[key]))) {
                assert_eq!(whole, divided);
            }
            assert_eq!(pool.used_bytes(), 0);
        }
    }
}

fn check_definition(parsed: Result<(Definition, Synonyms), ErrorReply>) {
    let Ok((definition, synonyms)) = parsed else {
        return;
    };
    let command = definition.to_command(&synonyms);
    let (again, synonyms_again) = Definition::parse(command.args()).unwrap();
    assert!(again == definition && synonyms_again.digest() == synonyms.digest());
    check_memory(Index::new(definition.into()), &KEYS);
}

/// Removing all keys releases all that adding them has counted.
fn check_memory(index: Index, keys: &[&[u8]]) {
    let mut index = fill(index, keys);
    keys.iter().for_each(|key| _ = index.remove(key));
    assert_eq!(
        index.heap_bytes(),
        Index::new(index.definition().clone()).heap_bytes()
    );
}

fn answer(
    request: &Request,
    indexes: &[Index],
    version: RespVersion,
) -> Result<BytesMut, ErrorReply> {
    // A request times out at the first reading of the clock, which comes after a few thousand steps.
    let env = Env {
        now_ms: 0,
        source: &Keys,
        is_late: &|| true,
    };
    let (mut statistics, mut parts, mut reply) =
        (Statistics::default(), Vec::new(), BytesMut::new());
    for index in indexes {
        index.add_statistics(request, &env, &mut statistics)?;
    }
    for index in indexes {
        let mut part = index.search(request, &statistics, &env)?;
        index.load(request, &mut part, &env)?;
        parts.push(part);
    }
    Cursors::default().open(
        request.merge(parts, env.is_late)?,
        0,
        &mut Encoder::new(&mut reply, version),
    )?;
    Ok(reply)
}

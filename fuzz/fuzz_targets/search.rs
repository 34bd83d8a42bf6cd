//! The arguments of `FT.*` commands with their queries and expressions, the values of documents, and saved graphs.
//!
//! The input is one command, with a line for each word. `PUT` indexes a hash, and `LOAD` a piece of a graph.
#![no_main]

use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion, reply_length};
use kevy_search::{
    Content, Cursors, Defaults, Definition, Env, Hash, Index, Request, Source, Statistics,
};
use std::borrow::Cow;
use std::sync::Arc;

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

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let definition = Arc::new(Definition::parse(split(CREATE, b' ').args()).unwrap());
    let empty = || Index::new(definition.clone());
    let command = split(input, b'\n');
    let args = command.args();
    let rest = input.get(args.at(0).len() + 1..).unwrap_or_default();
    match args.at(0) {
        b"FT.CREATE" => check_definition(Definition::parse(args)),
        b"FT.ALTER" => check_definition(definition.altered(args)),
        b"FT.SYNUPDATE" => check_definition(definition.with_synonyms(args)),
        b"PUT" => check_memory(empty(), &[KEYS[0], rest]),
        b"LOAD" => {
            let mut index = empty();
            let _ = index.load_graphs(rest);
            check_memory(index, &KEYS);
        }
        _ => {
            let Ok(request) = Request::parse(
                &definition,
                args,
                &Defaults {
                    dialect: 2,
                    ..Defaults::default()
                },
            ) else {
                return;
            };
            let version = [RespVersion::V2, RespVersion::V3][input.len() % 2];
            let whole = answer(&request, &[fill(empty(), &KEYS)], version);
            let divided = answer(&request, &KEYS.map(|key| fill(empty(), &[key])), version);
            if let (Ok(whole), Ok(divided)) = (whole, divided) {
                assert_eq!(reply_length(&whole), Ok(Some(whole.len())));
                assert_eq!(whole, divided);
            }
        }
    }
});

fn check_definition(definition: Result<Definition, ErrorReply>) {
    let Ok(definition) = definition else { return };
    assert_eq!(
        Definition::parse(definition.to_command().args()).as_ref(),
        Ok(&definition)
    );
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

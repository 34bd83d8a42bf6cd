//! Turns the definitions in an RDB file of Redis into requests. The layout was observed in files of the search module 2.10.
//!
//! ```text
//! record  when count index..
//! index   name flags count field.. rule [stop words] [synonyms] lifetime count alias..
//! field   name [path] type options sort-position (the data of its type)
//! rule    key-type count prefix.. [filter] [language field] [score field] [payload field] score language
//! ```

use crate::rdb::Reader;
use crate::rdb::module::{ModuleReader, read_module};
use alloc::string::ToString;
use alloc::vec::Vec;
use kevy_proto::resp::RequestBuffer;

/// The encoding version that Redis's search module 2.10 writes. A later one is accepted if its whole record parses the same way.
const VERSION: u16 = 23;

/// The limit on the name of an index and on a synonym, each of which is copied into many requests.
const LONGEST_NAME_BYTES: usize = 1024;

/// The options of `FT.CREATE` that apply if their bit in the index's flags is 0.
const ABSENT_FLAGS: [(u64, &str); 4] = [
    (0x1, "NOOFFSETS"),
    (0x2, "NOFIELDS"),
    (0x10, "NOFREQS"),
    (0x40, "NOHL"),
];
const HAS_STOP_WORDS: u64 = 0x8;
const IS_WIDE: u64 = 0x80;
const HAS_SYNONYMS: u64 = 0x100;
const IS_TEMPORARY: u64 = 0x200;

/// The options of a field, in the order that `FT.CREATE` takes them.
const FIELD_OPTIONS: [(u64, &str); 8] = [
    (0x2, "NOSTEM"),
    (0x8, "PHONETIC"),
    (0x40, "WITHSUFFIXTRIE"),
    (0x100, "INDEXEMPTY"),
    (0x200, "INDEXMISSING"),
    (0x1, "SORTABLE"),
    (0x20, "UNF"),
    (0x4, "NOINDEX"),
];

/// The RDB file stores a language, vector type or metric as its position in one of these lists.
const LANGUAGES: &str = "english arabic basque catalan chinese danish dutch finnish french german greek hindi hungarian italian indonesian irish \
    lithuanian nepali norwegian portuguese romanian russian spanish swedish tamil turkish armenian serbian yiddish";
const ELEMENT_TYPES: &str = "FLOAT32 FLOAT64 BFLOAT16 FLOAT16";
const METRICS: &str = "L2 IP COSINE";

/// Reads an auxiliary module record. Returns `None` unless it is the search module's, in a known layout.
pub(crate) fn definitions_in(mut record: Reader<'_>) -> Option<Vec<RequestBuffer>> {
    read_module(&mut record, |id, data| {
        (super::is_redis_module(id) && id.version() >= VERSION).then_some(())?;
        let (_when, mut requests) = (data.unsigned()?, Vec::new());
        for _ in 0..data.unsigned()? {
            index(data, &mut requests)?;
        }
        Some(requests)
    })
}

fn index(data: &mut ModuleReader<'_, '_>, requests: &mut Vec<RequestBuffer>) -> Option<()> {
    let (name, flags) = (short_text(data)?, data.unsigned()?);
    let mut schema = RequestBuffer::from_slices([&b"SCHEMA"[..]]);
    for _ in 0..data.unsigned()? {
        field(data, &mut schema)?;
    }
    let mut create = RequestBuffer::from_slices([&b"FT.CREATE"[..], &name]);
    rule(data, &mut create)?;
    push_options(&mut create, !flags, &ABSENT_FLAGS);
    push_options(&mut create, flags, &[(IS_WIDE, "MAXTEXTFIELDS")]);
    if flags & HAS_STOP_WORDS != 0 {
        list(data, "STOPWORDS", &mut create)?;
    }
    let mut later = Vec::new();
    if flags & HAS_SYNONYMS != 0 {
        for _ in 0..data.unsigned()? {
            let word = short_text(data)?;
            for _ in 0..data.unsigned()? {
                later.push(RequestBuffer::from_slices([
                    &b"FT.SYNUPDATE"[..],
                    &name,
                    &text(data)?,
                    &word,
                ]));
            }
        }
    }
    let lifetime_ms = data.unsigned()?;
    if flags & IS_TEMPORARY != 0 {
        push_pair(&mut create, "TEMPORARY", (lifetime_ms / 1000).to_string());
    }
    for _ in 0..data.unsigned()? {
        later.push(RequestBuffer::from_slices([
            &b"FT.ALIASUPDATE"[..],
            &text(data)?,
            &name,
        ]));
    }
    schema.args().iter().for_each(|word| create.push(word));
    requests.extend([create].into_iter().chain(later));
    Some(())
}

fn rule(data: &mut ModuleReader<'_, '_>, out: &mut RequestBuffer) -> Option<()> {
    push_pair(out, "ON", text(data)?);
    list(data, "PREFIX", out)?;
    for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
        if data.unsigned()? != 0 {
            push_pair(out, option, text(data)?);
        }
    }
    push_pair(out, "SCORE", data.double()?.to_string());
    push_pair(out, "LANGUAGE", choice(data, LANGUAGES)?);
    Some(())
}

fn field(data: &mut ModuleReader<'_, '_>, out: &mut RequestBuffer) -> Option<()> {
    let name = text(data)?;
    if data.unsigned()? != 0 {
        out.push(&text(data)?);
        out.push(b"AS");
    }
    out.push(&name);
    let (kind, options, _sort_position) = (data.unsigned()?, data.unsigned()?, data.unsigned()?);
    match kind {
        0x1 => {
            let (_number, weight) = (data.unsigned()?, data.double()?);
            out.push(b"TEXT");
            push_pair(out, "WEIGHT", weight.to_string());
        }
        0x2 => out.push(b"NUMERIC"),
        0x4 => out.push(b"GEO"),
        0x8 => {
            out.push(b"TAG");
            push_options(out, data.unsigned()?, &[(0x1, "CASESENSITIVE")]);
            if let separator @ [_] = &text(data)?[..] {
                push_pair(out, "SEPARATOR", separator);
            }
        }
        0x10 => vector(data, out)?,
        0x20 => push_pair(out, "GEOSHAPE", choice(data, "FLAT SPHERICAL")?),
        _ => return None,
    }
    push_options(out, options, &FIELD_OPTIONS);
    Some(())
}

fn vector(data: &mut ModuleReader<'_, '_>, out: &mut RequestBuffer) -> Option<()> {
    let _vector_bytes = data.unsigned()?;
    let is_graph = match data.unsigned()? {
        0 => false,
        2 if data.unsigned()? == 1 => data.unsigned().map(|_| true)?,
        _ => return None,
    };
    push_pair(out, "VECTOR", if is_graph { "HNSW" } else { "FLAT" });
    out.push(if is_graph { b"12" } else { b"6" });
    push_pair(out, "TYPE", choice(data, ELEMENT_TYPES)?);
    push_pair(out, "DIM", data.unsigned()?.to_string());
    push_pair(out, "DISTANCE_METRIC", choice(data, METRICS)?);
    let (_has_many_values, _capacity) = (data.unsigned()?, data.unsigned()?);
    if is_graph {
        for option in ["M", "EF_CONSTRUCTION", "EF_RUNTIME"] {
            push_pair(out, option, data.unsigned()?.to_string());
        }
    } else {
        let _block_size = data.unsigned()?;
    }
    Some(())
}

/// Reads a string, without the zero byte that ends most of them.
fn text(data: &mut ModuleReader<'_, '_>) -> Option<Vec<u8>> {
    let mut text = data.string()?.into_owned();
    text.pop_if(|last| *last == 0);
    Some(text)
}

fn short_text(data: &mut ModuleReader<'_, '_>) -> Option<Vec<u8>> {
    text(data).filter(|text| text.len() <= LONGEST_NAME_BYTES)
}

/// Copies a count and as many strings, as the arguments of `option`.
fn list(data: &mut ModuleReader<'_, '_>, option: &str, out: &mut RequestBuffer) -> Option<()> {
    let count = data.unsigned()?;
    push_pair(out, option, count.to_string());
    (0..count).try_for_each(|_| text(data).map(|word| out.push(&word)))
}

fn choice(data: &mut ModuleReader<'_, '_>, names: &'static str) -> Option<&'static str> {
    names.split(' ').nth(data.unsigned()?.try_into().ok()?)
}

fn push_pair(out: &mut RequestBuffer, option: &str, value: impl AsRef<[u8]>) {
    out.push(option.as_bytes());
    out.push(value.as_ref());
}

fn push_options(out: &mut RequestBuffer, flags: u64, options: &[(u64, &str)]) {
    for (_, option) in options.iter().filter(|(flag, _)| flags & flag != 0) {
        out.push(option.as_bytes());
    }
}

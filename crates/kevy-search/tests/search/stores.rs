//! A stand-in for the server, with one index whose keys are divided among several shards.

use bytes::BytesMut;
use kevy_json::{Document, Strictness};
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer, RespVersion};
use kevy_search::{
    Answer, Content, Cursors, Defaults, Definition, Env, Hash, Index, Pool, Request, Source,
    Statistics, Synonyms,
};
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct Fields(pub(crate) Vec<Vec<u8>>);

impl Hash for Fields {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.0
            .chunks(2)
            .find(|pair| pair[0] == field)
            .map(|pair| Cow::from(&pair[1]))
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.0.chunks(2).for_each(|pair| visit(&pair[0], &pair[1]));
    }
}

enum Stored {
    Hash(Fields),
    Json(Document),
}

impl Stored {
    fn content(&self) -> Content<'_> {
        match self {
            Self::Hash(fields) => Content::Hash(fields),
            Self::Json(document) => Content::Json(document.root()),
        }
    }
}

pub(crate) struct Stores {
    pub(crate) indexes: Vec<Index>,
    pub(crate) now_ms: u64,
    pub(crate) is_late: bool,
    pub(crate) synonyms: Synonyms,
    pub(crate) defaults: Defaults,
    pub(crate) pool: Arc<Pool>,
    pub(crate) cursors: Cursors,
    /// How many documents the queries have read.
    pub(crate) reads: Cell<usize>,
    keys: BTreeMap<Vec<u8>, (Stored, Option<u64>)>,
}

impl Source for Stores {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Content<'_>)) {
        self.reads.set(self.reads.get() + 1);
        visit(self.keys[key].0.content());
    }
}

impl Stores {
    pub(crate) fn new(count: usize, options: &str) -> Self {
        let definition = Arc::new(define(options).expect("a valid definition"));
        let indexes = (0..count).map(|_| Index::new(definition.clone())).collect();
        Self {
            indexes,
            now_ms: 0,
            is_late: false,
            synonyms: Synonyms::default(),
            defaults: Defaults {
                dialect: 2,
                ..Defaults::default()
            },
            pool: Arc::default(),
            cursors: Cursors::default(),
            reads: Cell::new(0),
            keys: BTreeMap::new(),
        }
    }

    fn index_of(&mut self, key: &str) -> &mut Index {
        let position = shard_of(key.as_bytes(), self.indexes.len());
        &mut self.indexes[position]
    }

    /// Stores a JSON object, or the [`words`] of a hash.
    pub(crate) fn put(&mut self, key: &str, text: &str, deadline_ms: Option<u64>) -> usize {
        let stored = if text.starts_with('{') {
            Stored::Json(
                kevy_json::parse(text.as_bytes(), Strictness::Stored, None)
                    .expect("valid JSON")
                    .document,
            )
        } else {
            Stored::Hash(Fields(words(text)))
        };
        let work = self
            .index_of(key)
            .put(key.as_bytes(), stored.content(), deadline_ms);
        self.keys.insert(key.into(), (stored, deadline_ms));
        work
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.index_of(key).remove(key.as_bytes());
        self.keys.remove(key.as_bytes());
    }

    /// Removes a key as the server does where that would take long.
    pub(crate) fn retire(&mut self, key: &str) {
        self.index_of(key).retire(key.as_bytes());
        self.keys.remove(key.as_bytes());
    }

    /// Runs `FT.ALTER`. The new fields are not ready until [`Stores::build`].
    pub(crate) fn alter(&mut self, line: &str) -> Result<(), ErrorReply> {
        let altered = Arc::new(self.indexes[0].definition().altered(command(line).args())?);
        self.indexes
            .iter_mut()
            .for_each(|index| index.redefine(altered.clone()));
        Ok(())
    }

    pub(crate) fn build(&mut self) {
        for (key, (stored, deadline_ms)) in std::mem::take(&mut self.keys) {
            let index = self.index_of(str::from_utf8(&key).expect("a text"));
            index.put(&key, stored.content(), deadline_ms);
            self.keys.insert(key, (stored, deadline_ms));
        }
        if let Some(completed) = self.indexes[0].definition().completed().map(Arc::new) {
            self.indexes
                .iter_mut()
                .for_each(|index| index.redefine(completed.clone()));
        }
    }

    /// Runs an aggregation with `WITHCURSOR`, or `FT.CURSOR`.
    pub(crate) fn page(&mut self, line: &str) -> String {
        reply(RespVersion::V2, |out| {
            if line.starts_with("FT.AGGREGATE") {
                let answer = self.answer(line)?;
                return self.cursors.open(answer, self.now_ms, out);
            }
            let Some(mut cursor) = self
                .cursors
                .command(command(line).args(), self.now_ms, out)?
            else {
                return Ok(());
            };
            let lookup: &mut kevy_search::Lookup<'_> = &mut |key, visit| {
                if let Some((stored, _)) = self.keys.get(key) {
                    let index = &self.indexes[shard_of(key, self.indexes.len())];
                    visit(stored.content(), Some((index, &self.synonyms)));
                }
            };
            cursor.load(lookup, &|| self.is_late)?;
            self.cursors.write_batch(cursor, out);
            Ok(())
        })
    }

    pub(crate) fn request(&self, line: &str) -> Result<Request, ErrorReply> {
        let index = (self.indexes[0].definition(), &self.synonyms);
        Request::parse(index, command(line).args(), &self.defaults, &self.pool)
    }

    pub(crate) fn answer(&self, line: &str) -> Result<Answer, ErrorReply> {
        let request = self.request(line)?;
        let env = Env {
            now_ms: self.now_ms,
            source: self,
            is_late: &|| self.is_late,
        };
        let mut statistics = Statistics::default();
        for index in self.indexes.iter().filter(|_| request.needs_statistics()) {
            index.add_statistics(&request, &env, &mut statistics)?;
        }
        let mut parts: Vec<_> = self
            .indexes
            .iter()
            .map(|index| index.search(&request, &statistics, &env))
            .collect::<Result<_, _>>()?;
        // `Request::trim` must not change the answer, so about half of the requests run without it.
        if line.len().is_multiple_of(2) {
            request.trim(&mut parts, env.is_late)?;
        }
        for (index, part) in self.indexes.iter().zip(&mut parts) {
            index.load(&request, part, &env)?;
        }
        request.merge(parts, env.is_late)
    }

    pub(crate) fn run(&self, line: &str) -> String {
        reply(RespVersion::V2, |out| {
            self.answer(line).map(|answer| answer.write(out))
        })
    }
}

fn shard_of(key: &[u8], shards: usize) -> usize {
    key.iter().copied().map(usize::from).sum::<usize>() % shards
}

pub(crate) fn define(options: &str) -> Result<Definition, ErrorReply> {
    Definition::parse(command(&format!("FT.CREATE i {options}")).args())
        .map(|(definition, _)| definition)
}

/// Splits a line like a shell. `f32:1,2` stands for a vector, and `bytes:1,2` for those bytes.
pub(crate) fn words(line: &str) -> Vec<Vec<u8>> {
    let convert = |word: String| match word.split_once(':') {
        Some(("f32", list)) => list
            .split(',')
            .flat_map(|number| number.parse::<f32>().expect("a number").to_le_bytes())
            .collect(),
        Some(("bytes", list)) => list
            .split(',')
            .map(|number| number.parse().expect("a byte"))
            .collect(),
        _ => word.into_bytes(),
    };
    shlex::split(line)
        .expect("balanced quotes")
        .into_iter()
        .map(convert)
        .collect()
}

pub(crate) fn command(line: &str) -> RequestBuffer {
    RequestBuffer::from_slices(words(line).iter().map(Vec::as_slice))
}

/// What `write` replies, on one line. Arrays are in brackets, maps in braces, and an error starts with `-`.
pub(crate) fn reply(
    version: RespVersion,
    write: impl FnOnce(&mut Encoder<'_>) -> Result<(), ErrorReply>,
) -> String {
    let mut bytes = BytesMut::new();
    if let Err(error) = write(&mut Encoder::new(&mut bytes, version)) {
        return format!("-{error}").trim_end().into();
    }
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.split_terminator("\r\n");
    let shown = show(&mut lines);
    assert_eq!(lines.next(), None, "text after the reply {shown}");
    shown
}

fn show(lines: &mut dyn Iterator<Item = &str>) -> String {
    let (kind, rest) = lines.next().expect("a complete reply").split_at(1);
    let mut items = |factor: usize| {
        (0..factor * rest.parse::<usize>().expect("a length"))
            .map(|_| show(lines))
            .collect::<Vec<_>>()
            .join(" ")
    };
    match (kind, rest) {
        ("$", "-1") | ("_", _) => "nil".into(),
        ("*" | "~", _) => format!("[{}]", items(1)),
        ("%", _) => format!("{{{}}}", items(2)),
        ("$", _) => lines
            .next()
            .expect("a text")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" "),
        _ => rest.into(),
    }
}

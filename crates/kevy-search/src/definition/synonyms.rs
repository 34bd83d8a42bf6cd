//! The groups of synonyms of an index. Only the parser of queries reads them, so a change needs no key to be indexed again.

use super::digest;
use crate::Result;
use crate::column::{shared_bytes, tree_entry_bytes};
use crate::text::fold;
use crate::words::Words;
use kevy_proto::resp::{Args, Encoder, RequestBuffer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Text = Arc<[u8]>;

/// What a group adds to the stored definition beside its name and words: `SYNONYMS`, and the longest count.
const GROUP_TEXT_BYTES: usize = 17;
/// The memory of a set with a few items, in its entry of a map.
const SET_BYTES: usize = tree_entry_bytes::<(Text, BTreeSet<Text>)>() + 192;

#[derive(Clone, Debug, Default)]
pub struct Synonyms {
    /// The words of each group, in lower case.
    groups: BTreeMap<Text, BTreeSet<Text>>,
    /// Each word with the name of each of its groups.
    memberships: BTreeSet<(Text, Text)>,
    /// The sum of a hash of each membership.
    digest: u128,
    text_bytes: usize,
    heap_bytes: usize,
}

/// The group and the words of `FT.SYNUPDATE`.
fn parse_update(args: Args<'_>) -> Result<(&[u8], Words<'_>)> {
    let mut words = Words::new(args, 2);
    let group = words.value("FT.SYNUPDATE")?;
    // Synonyms are expanded in queries, so no keys are scanned with or without this option.
    words.accept("SKIPINITIALSCAN");
    Ok((group, words))
}

impl Synonyms {
    pub(super) fn add(&mut self, group: &[u8], words: Words<'_>) {
        let group = Text::from(group);
        let members = self.groups.entry(Arc::clone(&group)).or_insert_with(|| {
            self.text_bytes += GROUP_TEXT_BYTES + group.len() + 1;
            self.heap_bytes += SET_BYTES + shared_bytes(&group);
            BTreeSet::new()
        });
        for word in words.iter().map(|word| Text::from(fold(word))) {
            if members.insert(Arc::clone(&word)) {
                self.digest = self.digest.wrapping_add(digest(digest(0, &group), &word));
                self.text_bytes += word.len() + 1;
                self.heap_bytes += shared_bytes(&word) + tree_entry_bytes::<[Text; 3]>();
                self.memberships.insert((word, Arc::clone(&group)));
            }
        }
    }

    /// Runs `FT.SYNUPDATE`.
    pub fn update(&mut self, args: Args<'_>) -> Result<()> {
        parse_update(args).map(|(group, words)| self.add(group, words))
    }

    /// The size in a stored definition, at most.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// What [`Synonyms::text_bytes`] would be after this `FT.SYNUPDATE`.
    pub fn text_bytes_after(&self, args: Args<'_>) -> Result<usize> {
        let (group, words) = parse_update(args)?;
        let known = self.groups.get(group);
        let mut new: BTreeSet<_> = words.iter().map(fold).collect();
        new.retain(|word| known.is_none_or(|known| !known.contains(&**word)));
        Ok(self.text_bytes
            + known.map_or(GROUP_TEXT_BYTES + group.len() + 1, |_| 0)
            + new.iter().map(|word| word.len() + 1).sum::<usize>())
    }

    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// A hash that changes with each new synonym.
    pub fn digest(&self) -> u128 {
        self.digest
    }

    /// The words of all groups that have `word`.
    pub(crate) fn of(&self, word: &[u8]) -> impl Iterator<Item = &[u8]> {
        let first = (!self.memberships.is_empty()).then(|| (Text::from(word), Text::default()));
        (first
            .into_iter()
            .flat_map(|first| self.memberships.range(first..)))
        .take_while(move |(other, _)| **other == *word)
        .flat_map(|(_, group)| self.groups[group].iter().map(|word| &**word))
    }

    /// Appends the options of `FT.CREATE` that define the groups.
    pub(super) fn push_options(&self, command: &mut RequestBuffer) {
        for (group, words) in &self.groups {
            command.push(b"SYNONYMS");
            command.push(group);
            command.push(words.len().to_string().as_bytes());
            words.iter().for_each(|word| command.push(word));
        }
    }

    /// The `FT.SYNUPDATE` commands that turn these groups into `new`, if that lacks nothing of them.
    pub(super) fn additions(&self, new: &Self, index: &[u8]) -> Option<Vec<RequestBuffer>> {
        let is_kept = |(group, words): (&Text, &BTreeSet<Text>)| {
            new.groups
                .get(group)
                .is_some_and(|now| words.is_subset(now))
        };
        let changed =
            (new.groups.iter()).filter(|(group, words)| self.groups.get(*group) != Some(words));
        let commands = changed.map(|(group, words)| {
            let head = [b"FT.SYNUPDATE", index, group, b"SKIPINITIALSCAN"].into_iter();
            RequestBuffer::from_slices(head.chain(words.iter().map(|word| &**word)))
        });
        self.groups.iter().all(is_kept).then(|| commands.collect())
    }

    /// Replies to `FT.SYNDUMP`.
    pub fn write(&self, out: &mut Encoder<'_>) {
        let memberships = Vec::from_iter(&self.memberships);
        let by_word = || memberships.chunk_by(|a, b| a.0 == b.0);
        out.map(by_word().count());
        for groups in by_word() {
            out.bulk(&groups[0].0);
            out.array(groups.len());
            groups.iter().for_each(|(_, group)| out.bulk(group));
        }
    }
}

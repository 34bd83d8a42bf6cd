//! A logged `SCOPED` command flushes or swaps only the keys under some prefixes: `SCOPED +bill: - SWAPDB 0 1`.
//!
//! Each *rule* is a sign and a prefix. A key is left unchanged if the rule with the longest matching prefix has a `-`.

use super::split_effect;
use crate::resp::Args;

/// The command name that restricts a logged `FLUSH*` or `SWAPDB` to some key prefixes.
pub const SCOPED: &[u8] = b"SCOPED";

/// A parsed `SCOPED` command: a `FLUSH*` or `SWAPDB` that applies only to some key prefixes.
#[derive(Clone, Copy, Debug)]
pub struct Scoped<'a> {
    /// The `+prefix` and `-prefix` arguments, followed by the command to apply.
    words: Args<'a>,
    rule_count: usize,
}

impl<'a> Scoped<'a> {
    /// Parses a `SCOPED` effect. Returns `None` for any other effect.
    #[inline]
    pub fn parse(effect: Args<'a>) -> Option<Self> {
        let (_, effect) = split_effect(effect);
        let words = (effect.at(0) == SCOPED).then(|| effect.skip(1))?;
        let rule_count = words
            .iter()
            .position(|word| !matches!(word, [b'+' | b'-', ..]))?;
        Some(Self { words, rule_count })
    }

    /// Encodes one rule as an argument: `-prefix` excludes the prefix's keys, and `+prefix` includes them.
    pub fn rule(prefix: &[u8], is_spared: bool) -> impl Iterator<Item = u8> {
        core::iter::once(if is_spared { b'-' } else { b'+' }).chain(prefix.iter().copied())
    }

    /// Yields each rule's prefix, and whether its keys are excluded.
    pub fn rules(self) -> impl Iterator<Item = (&'a [u8], bool)> {
        let words = (0..self.rule_count).map(move |at| self.words.at(at));
        words.map(|word| (&word[1..], word[0] == b'-'))
    }

    /// The command to apply to the selected keys, such as `FLUSHDB`.
    pub fn request(self) -> Args<'a> {
        self.words.skip(self.rule_count)
    }

    /// Whether the request applies to `key`.
    pub fn selects(self, key: &[u8]) -> bool {
        Self::rules_select(self.rules(), key)
    }

    /// As [`Scoped::selects`], for [rules](Scoped::rules) that were kept apart from their effect.
    pub fn rules_select<'r>(rules: impl Iterator<Item = (&'r [u8], bool)>, key: &[u8]) -> bool {
        let matching = rules.filter(|(prefix, _)| key.starts_with(prefix));
        let longest = matching.min_by_key(|(prefix, _)| key.len() - prefix.len());
        longest.is_none_or(|(_, is_spared)| !is_spared)
    }
}

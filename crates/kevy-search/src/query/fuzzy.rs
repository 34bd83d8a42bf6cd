//! Words with typing errors. A Levenshtein automaton tells a walk over sorted terms how far it may skip.

use crate::Result;
use crate::meter::Meter;
use crate::text::is_similar;
use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use std::sync::{Arc, OnceLock};

/// An automaton takes a kilobyte for each state, and its states grow with the word and, steeply, with the edits. Beyond these limits
/// the terms are scanned. That is quick for a long word, since few terms have nearly its length.
const MOST_EDITS: usize = 3;
const MOST_CHARACTERS: usize = 32;
const STATE_BYTES: usize = 1024;
/// A query keeps its automata for the other shards while it holds less memory than this.
const KEEPING_BYTES: usize = 1 << 20;

/// Matches the words within a number of edits.
#[derive(Debug)]
pub(crate) struct Fuzzy {
    word: Vec<u8>,
    edits: usize,
    kept: OnceLock<Arc<Automaton>>,
}

impl Fuzzy {
    pub(crate) fn new(word: Vec<u8>, edits: usize) -> Self {
        Self {
            word,
            edits,
            kept: OnceLock::new(),
        }
    }

    pub(crate) fn word(&self) -> &[u8] {
        &self.word
    }

    pub(crate) fn edits(&self) -> usize {
        self.edits
    }

    pub(crate) fn matches(&self, term: &[u8]) -> bool {
        is_similar(&self.word, term, self.edits)
    }

    /// Returns `None` if each term must be tried with [`Fuzzy::matches`].
    pub(crate) fn automaton(&self, meter: &Meter<'_>) -> Result<Option<Arc<Automaton>>> {
        static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; MOST_EDITS] =
            [const { OnceLock::new() }; MOST_EDITS];
        if let Some(kept) = self.kept.get() {
            return Ok(Some(Arc::clone(kept)));
        }
        let word = str::from_utf8(&self.word).ok();
        let word = word.filter(|word| word.chars().count() <= MOST_CHARACTERS);
        let Some((word, builder)) = word.zip(BUILDERS.get(self.edits - 1)) else {
            return Ok(None);
        };
        let builder =
            builder.get_or_init(|| LevenshteinAutomatonBuilder::new(self.edits as u8, false));
        let mut bytes = self.word.clone();
        bytes.sort_unstable();
        bytes.dedup();
        let dfa = builder.build_dfa(word);
        let size = dfa.num_states() * STATE_BYTES;
        let automaton = Arc::new(Automaton { dfa, bytes });
        if meter.bytes() < KEEPING_BYTES && self.kept.set(Arc::clone(&automaton)).is_ok() {
            meter.allocate(size)?;
        } else {
            meter.spend(size / 64)?;
        }
        Ok(Some(automaton))
    }
}

pub(crate) struct Automaton {
    dfa: DFA,
    /// The distinct bytes of the word, in ascending order.
    bytes: Vec<u8>,
}

impl std::fmt::Debug for Automaton {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} states", self.dfa.num_states())
    }
}

impl Automaton {
    /// Reads `term`, and leaves the state before each byte in `states`, as far as a longer term could still match. Returns whether the
    /// term matches.
    pub(crate) fn read(&self, term: &[u8], states: &mut Vec<u32>) -> bool {
        let mut state = self.dfa.initial_state();
        states.clear();
        for byte in term {
            states.push(state);
            state = self.dfa.transition(state, *byte);
            if state == SINK_STATE {
                return false;
            }
        }
        states.push(state);
        self.accepts(state)
    }

    fn accepts(&self, state: u32) -> bool {
        matches!(self.dfa.distance(state), Distance::Exact(_))
    }

    /// Sets `bound` to a text above `term` such that no match lies between the two. `states` are those of [`Automaton::read`]. Returns
    /// false if no later term can match.
    pub(crate) fn skip(&self, term: &[u8], states: &[u32], bound: &mut Vec<u8>) -> bool {
        // The term is kept up to the last place at which a higher byte, or after its end any byte, can still lead to a match.
        let branch = states.iter().enumerate().rev().find_map(|(depth, state)| {
            let least = term
                .get(depth)
                .map_or(Some(0), |byte| byte.checked_add(1))?;
            Some((depth, self.step(*state, least)?))
        });
        let Some((depth, first)) = branch else {
            return false;
        };
        bound.clear();
        bound.extend_from_slice(&term[..depth]);
        let mut next = Some(first);
        while let Some((byte, state)) = next {
            bound.push(byte);
            next = (!self.accepts(state))
                .then(|| self.step(state, 0))
                .flatten();
        }
        true
    }

    /// The lowest byte from `least` on that may lead to a match, and the state after it. No byte outside the word fares better than
    /// `least` does, so only that and the word's bytes are tried.
    fn step(&self, state: u32, least: u8) -> Option<(u8, u32)> {
        let higher = self.bytes.iter().copied().filter(|byte| *byte > least);
        std::iter::once(least)
            .chain(higher)
            .map(|byte| (byte, self.dfa.transition(state, byte)))
            .find(|(_, next)| *next != SINK_STATE)
    }
}

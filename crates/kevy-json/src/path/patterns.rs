//! The regular expressions of the filter operator `=~`.

use crate::Budget;
use crate::limits::{NOT_UTF8, PATTERN_TOO_LARGE};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use kevy_proto::resp::ErrorReply;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Compiler, Config, WhichCaptures};
use regex_syntax::hir::{Hir, HirKind};

/// The longest pattern that a client may use.
const MAX_PATTERN_BYTES: usize = 4096;
/// The most memory of one compiled pattern.
const MAX_COMPILED_BYTES: usize = 10 << 20;
/// How many compiled patterns one request keeps. Patterns may come from the document.
const CACHED_PATTERNS: usize = 16;
/// The cost of parsing one byte of a pattern.
const PARSE_STEPS: usize = 64;
/// The cost of making one character class ignore case, which may visit all of Unicode.
const FOLD_STEPS: usize = 50_000;
/// How many states of a search advance by one byte in a step.
const STATES_PER_STEP: usize = 8;

/// The patterns that one request has compiled. An invalid pattern is `None`, and matches nothing, as in Redis.
#[derive(Debug)]
pub(crate) struct Patterns(BTreeMap<Box<[u8]>, Option<Box<Compiled>>>);

#[derive(Debug)]
struct Compiled {
    machine: PikeVM,
    cache: Cache,
    steps_per_byte: usize,
}

impl Patterns {
    pub(crate) const NONE: Self = Self(BTreeMap::new());
}

#[inline(never)]
pub(super) fn is_match(
    pattern: &[u8],
    text: &[u8],
    budget: &mut Budget,
) -> Result<bool, ErrorReply> {
    budget.spend_bytes(pattern.len())?;
    if !budget.patterns.0.contains_key(pattern) {
        if budget.patterns.0.len() == CACHED_PATTERNS {
            budget.patterns.0.pop_last();
        }
        let compiled = compile(pattern, budget)?;
        budget.patterns.0.insert(pattern.into(), compiled);
    }
    let compiled = budget.patterns.0[pattern].as_ref();
    budget.spend((text.len() + 1) * compiled.map_or(0, |compiled| compiled.steps_per_byte))?;
    let compiled = budget.patterns.0.get_mut(pattern).and_then(Option::as_mut);
    Ok(compiled.is_some_and(|compiled| compiled.machine.is_match(&mut compiled.cache, text)))
}

fn compile(pattern: &[u8], budget: &mut Budget) -> Result<Option<Box<Compiled>>, ErrorReply> {
    if pattern.len() > MAX_PATTERN_BYTES && budget.is_limited() {
        return Err(PATTERN_TOO_LARGE);
    }
    let pattern = str::from_utf8(pattern).map_err(|_| NOT_UTF8)?;
    budget.spend(PARSE_STEPS * (pattern.len() + 1))?;
    if pattern.contains("(?") {
        let classes = ["[", "\\p", "\\P"].map(|start| pattern.matches(start).count());
        budget.spend(FOLD_STEPS * classes.iter().sum::<usize>())?;
    }
    let Ok(tree) = regex_syntax::parse(pattern) else {
        return Ok(None);
    };
    let config = Config::new()
        .which_captures(WhichCaptures::Implicit)
        .nfa_size_limit(Some(MAX_COMPILED_BYTES));
    let automaton = Compiler::new()
        .configure(config)
        .build_from_hir(&tree)
        .map_err(|_| PATTERN_TOO_LARGE)?;
    // The work also bounds the memory: two bytes for each step are what the limit on memory allows for the same documents.
    budget.spend(automaton.memory_usage() / 2)?;
    let steps_per_byte = 1 + active_states(&tree).min(automaton.states().len()) / STATES_PER_STEP;
    let machine = PikeVM::new_from_nfa(automaton).map_err(|_| PATTERN_TOO_LARGE)?;
    Ok(Some(Box::new(Compiled {
        cache: machine.create_cache(),
        machine,
        steps_per_byte,
    })))
}

/// About how many states a search can be in at once. A class has many states, but only one is active.
fn active_states(tree: &Hir) -> usize {
    let inner = tree
        .kind()
        .subs()
        .iter()
        .map(active_states)
        .fold(1, usize::saturating_add);
    if let HirKind::Literal(literal) = tree.kind() {
        literal.0.len()
    } else if let HirKind::Repetition(repetition) = tree.kind() {
        inner.saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize)
    } else {
        inner
    }
}

//! Depth-first search for an order of steps that the model accepts. No state is visited twice.

use super::connection::Kind;
use super::model::{Model, State};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

pub(super) enum Verdict {
    Serializable,
    /// No order exists. Holds the longest valid prefix, as the connection of each step.
    Stuck(Vec<usize>),
    Undecided,
}

#[derive(Default)]
pub(super) struct Search {
    states_max: usize,
    visited: BTreeSet<State>,
    path: Vec<usize>,
    longest: Vec<usize>,
}

impl Search {
    pub(super) fn run(model: &mut Model, states_max: usize) -> Verdict {
        let mut search = Self {
            states_max,
            ..Self::default()
        };
        let verdict = search.visit(model, &model.start()).break_value();
        verdict.unwrap_or(Verdict::Stuck(search.longest))
    }

    fn visit(&mut self, model: &mut Model, state: &State) -> ControlFlow<Verdict> {
        if model.horizon(state).is_none() {
            return ControlFlow::Break(Verdict::Serializable);
        }
        if !self.visited.insert(state.clone()) {
            return ControlFlow::Continue(());
        }
        if self.visited.len() > self.states_max {
            return ControlFlow::Break(Verdict::Undecided);
        }
        if self.path.len() > self.longest.len() {
            self.longest.clone_from(&self.path);
        }
        let mut candidates: Vec<_> = (0..model.connections.len()).collect();
        // What was answered first has most likely run first.
        candidates.sort_by_key(|index| {
            let returned = model.frame(state, *index).map_or(u64::MAX, |f| f.returned);
            (!is_invisible(model, state, *index), returned)
        });
        for index in candidates {
            let Ok(next) = model.step(state, index) else {
                continue;
            };
            self.path.push(index);
            self.visit(model, &next)?;
            self.path.pop();
            if is_invisible(model, state, index) {
                break;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Whether no other connection can notice the next step. If such a step fits now, any valid order stays valid with it moved
/// here, so the alternatives need no search.
fn is_invisible(model: &Model, state: &State, index: usize) -> bool {
    let kind = model.command(state, index).map(|command| &command.kind);
    matches!(
        kind,
        Some(Kind::Queue(_) | Kind::Unwatch | Kind::Info | Kind::Read)
    )
}

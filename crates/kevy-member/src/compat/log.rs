//! What ownership does, in words for the log.

use crate::compat::context::Context;
use kevy_scope::{Effect, Report};

pub(crate) fn effect(cx: &Context, effect: &Effect) {
    if let Effect::Opened { scope, term } = effect {
        tracing::info!(
            "Now the writer of scope '{}', in term {term}",
            cx.prefix(*scope)
        );
    } else if let Effect::Closed { scope } = effect {
        tracing::info!("No longer the writer of scope '{}'", cx.prefix(*scope));
    } else if let Effect::Report(what) = effect {
        report(cx, what);
    }
}

fn report(cx: &Context, report: &Report) {
    match report {
        Report::MemoryLost => tracing::warn!(
            "This member has no record of scope ownership, and grants no lease until it has learned it from the others"
        ),
        Report::MemoryLearned => {
            tracing::info!("Learned scope ownership from the other members");
        }
        Report::MemoryCopied { from } => {
            tracing::warn!(
                "This member's data directory is a copy of {from}'s. Unless that is meant as a hand-back, check which volume it has"
            );
        }
        Report::TakingOver { scope, term } => {
            tracing::info!("Taking over scope '{}' in term {term}", cx.prefix(*scope));
        }
        Report::GaveBack { scope, to } => {
            tracing::info!("Handing scope '{}' back to {to}", cx.prefix(*scope));
        }
        Report::Superseded { scope, by, term } => {
            tracing::warn!(
                "Scope '{}' belongs to {by} since term {term}",
                cx.prefix(*scope)
            );
        }
        Report::HandbackNeeded { scope } => tracing::warn!(
            "The writer of scope '{}' is back, and this fallback has accepted writes. Return the scope with MOVE-SCOPE, or set handback = \"auto\"",
            cx.prefix(*scope)
        ),
        Report::Ignored { from } => {
            tracing::warn!(
                "Ignoring {from}, which has a different [cluster] peers setting. Give all members the same"
            );
        }
    }
}

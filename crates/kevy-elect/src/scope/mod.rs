//! Which member writes which prefix of keys.
//!
//! * [`ScopeTable`]: the `scopes` setting, and the scope of a key.
//! * [`View`]: which member serves each scope. A shard checks it before running a write, and again before replying.
//!
//! The design is in docs/decisions/0015-scopes.md.

mod answer;
mod config;
mod event;
pub mod moving;
mod refusal;
mod restart;
mod table;

pub use answer::ScopeView;
pub use answer::{Answer, ScopeRole, Split, View};
pub use config::{Duties, Handback, Mutation, Timing};
pub use event::{Event, MoveReport};
pub use refusal::{MoveRefusal, TakeoverRefusal};
pub use restart::Exit;
pub use table::{Scope, ScopeFault, ScopeIndex, ScopeTable, ScopeWarning, Touched, UNSCOPED};

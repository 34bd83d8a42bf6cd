//! The one way in which kevy's crates inject the deliberate bugs (mutants) that test the simulator's checks.

/// Injects a deliberate bug, like a fail point. Skip these statements when you read: the code is complete without them.
///
/// ```text
/// mutant!(env, NeverEvicts => return 0);              // runs an action
/// mutant!(env, UnfencedReply, needs_fence = false);   // shadows a variable
/// mutant!(env, EarlyEpoch | SplitUnit if is_due => return);
/// ```
///
/// The names are variants of the calling crate's `mutants::Mutation`, and the first argument has the method `is_mutant`. The guard is
/// evaluated only if the bug is injected. Without the calling crate's feature `mutations`, the statement is type-checked but yields no code.
#[macro_export]
#[expect(clippy::crate_in_macro_def, reason = "each crate has its own bugs")]
macro_rules! mutant {
    (@is_active $source:expr, $($bug:ident)|+ $(if $guard:expr)?) => {
        cfg!(feature = "mutations")
            && ($($source.is_mutant(crate::mutants::Mutation::$bug))||+)
            $(&& $guard)?
    };
    ($source:expr, $($bug:ident)|+ $(if $guard:expr)? => $action:expr) => {
        if $crate::mutant!(@is_active $source, $($bug)|+ $(if $guard)?) {
            $action;
        }
    };
    ($source:expr, $($bug:ident)|+ $(if $guard:expr)?, $variable:ident = $wrong:expr) => {
        let $variable = if $crate::mutant!(@is_active $source, $($bug)|+ $(if $guard)?) {
            $wrong
        } else {
            $variable
        };
    };
}

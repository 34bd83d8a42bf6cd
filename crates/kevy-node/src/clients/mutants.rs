//! Support for the deliberate bugs that `mutant!` statements inject. Without the feature `mutations` none has any effect.

use super::Session;

/// `ReorderedInMove`: moves the first line of the unsent output to its end.
pub(super) fn send_first_line_last(session: &mut Session) {
    let output = session.replies.output_mut();
    let line = output.iter().position(|byte| *byte == b'\n');
    output.rotate_left(line.map_or(0, |end| end + 1));
}

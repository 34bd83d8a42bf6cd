//! `writers.meta`, which lists the writers that the `scopes` setting named in the member's last run. kevy only looks whether the file
//! exists, which shows that the member has run with scopes.
//!
//! ```text
//! kevy writers 1
//! app:billing: a                a prefix and its writer
//! crc32c 1b2c3d4e               of all lines before
//! ```

use super::Prefix;
use crate::election::NodeId;
use crate::sealed::seal;
use alloc::format;
use alloc::string::String;

/// The name of the file, in the data directory.
pub const WRITERS_FILE: &str = "writers.meta";

const TITLE: &str = "kevy writers 1\n";

/// The file's text.
pub fn encode_writers(writers: &[(Prefix, NodeId)]) -> String {
    let mut text = String::from(TITLE);
    text.extend(
        writers
            .iter()
            .map(|(prefix, id)| format!("{prefix} {id}\n")),
    );
    seal(&text)
}

//! The data directories and groups of earlier releases keep their data in this one.

mod groups;
mod sample_files;
mod scopes;

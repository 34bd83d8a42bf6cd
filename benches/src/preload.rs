//! Compiles a library that replaces functions of libc in a server.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::error::{Doing, Error};

/// Compiles the C `source` in `directory`, and returns the variable that loads it, as `env` takes it.
pub(crate) fn build(directory: &Path, source: &str) -> Result<String, Error> {
    fs::write(directory.join("preload.c"), source).doing(|| "write preload.c".to_owned())?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o", "preload.so", "preload.c"]);
    let status = compiler
        .current_dir(directory)
        .status()
        .doing(|| "start cc".to_owned())?;
    if !status.success() {
        return Err(Error::Reply(format!("cc ended with {status}")));
    }
    Ok(format!("LD_PRELOAD={}/preload.so", directory.display()))
}

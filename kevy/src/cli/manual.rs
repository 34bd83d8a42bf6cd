//! Manual pages and shell completions, generated from the command line's definition.

use super::CommandLine;
use clap::CommandFactory;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

pub(super) fn completions(shell: clap_complete::Shell) -> ExitCode {
    // Generate into a buffer, because `clap_complete` panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), "kevy", &mut script);
    match io::stdout().write_all(&script) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            eprintln!("kevy: cannot print the completions: {error}");
            ExitCode::FAILURE
        }
        Ok(()) | Err(_) => ExitCode::SUCCESS,
    }
}

pub(super) fn pages(directory: &Path) -> ExitCode {
    match clap_mangen::generate_to(CommandLine::command(), directory) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kevy: cannot write into {}: {error}", directory.display());
            ExitCode::FAILURE
        }
    }
}

//! `perfgate`: the end-to-end performance gate of kevy, as a library with a thin binary.
//!
//! One measurement ([`measure`]) starts a fresh server ([`launch`]), fills it ([`loader`]), loads it
//! ([`load`]) and takes two marks at the server: commands processed and CPU used. A run ([`run`])
//! repeats that over a sweep ([`plan`]) in rounds that interleave all servers, because the noise of
//! a machine is only fair to those who are measured side by side. Ratios ([`report`]) are what is
//! kept, plotted ([`plot`]) and gated ([`gate`]).
#![forbid(unsafe_code)]

mod application;
mod compression;
pub mod control;
pub mod cores;
mod costs;
mod deployed;
mod documents;
pub mod error;
mod eviction;
mod expiry;
mod footprint;
pub mod gate;
mod group;
mod growth;
mod handover;
mod harness;
mod hit_rate;
pub mod idle;
mod instructions;
pub mod interrupt;
mod large_values;
pub mod launch;
pub mod load;
pub mod loader;
mod many_cores;
pub mod measure;
pub mod memory;
mod newcomer;
pub mod options;
pub mod persistence;
pub mod plan;
pub mod plot;
mod ports;
mod preload;
pub mod process;
pub mod procfs;
pub mod replication;
pub mod reply;
pub mod report;
pub mod run;
mod scaling;
mod scope_move;
mod search;
mod shard_costs;
pub mod stats;
pub mod table;
pub mod workload;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

/// The exit code of a failed gate or run.
const FAILED: u8 = 1;

/// Runs perfgate with these arguments: exit code 0 on success, 1 when a gate or the
/// run failed, 2 for usage faults.
pub fn main_with(args: impl Iterator<Item = OsString>) -> ExitCode {
    match run::dispatch(options::CommandLine::parse_from(args)) {
        Ok(findings) if findings.is_empty() => ExitCode::SUCCESS,
        Ok(findings) => {
            for finding in findings {
                eprintln!("perfgate: {finding}");
            }
            ExitCode::from(FAILED)
        }
        Err(error) => {
            eprintln!("perfgate: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

//! `kevy analyze` tells which keys take the memory of a running server (kevy, Redis or Valkey), and what compression would save.
//!
//! `survey`, `overhead`, `sizing` and `values` ask the server. The other modules are pure.

mod estimate;
mod overhead;
mod prefixes;
mod report;
mod savings;
mod segments;
mod sizing;
mod survey;
mod table;
mod values;

use crate::endpoint::Endpoint;
use kevy_log::fs::create_private;
use report::Report;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The JSON and the page have at least this many prefixes, if there are so many.
const DETAILED_PREFIXES: usize = 500;

/// Which server to analyze, how exactly, and in which form.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Analyze {
    #[command(flatten)]
    server: Endpoint,
    /// The ACL user to log in as. The password is taken from `REDISCLI_AUTH`
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// About how many keys to measure. Rare patterns get some more
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..))]
    samples: u64,
    /// Measure every key
    #[arg(long, conflicts_with = "samples")]
    all: bool,
    /// How many prefixes and largest keys to list
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    top: u16,
    /// Read values to try compression even if the server counts that as a use, as Redis before 7.2 does
    #[arg(long)]
    touch: bool,
    /// Print JSON in place of the table
    #[arg(long)]
    json: bool,
    /// Write a page with a treemap to this file, in place of the table
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

impl Analyze {
    pub(crate) fn run(&self) -> ExitCode {
        match self.analyze() {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                eprintln!("kevy: {error}");
                ExitCode::FAILURE
            }
            _ => ExitCode::SUCCESS,
        }
    }

    fn analyze(&self) -> io::Result<()> {
        // A wrong path is reported before the analysis, which may take minutes.
        self.check_page()?;
        let (findings, top) = (survey::run(self)?, usize::from(self.top));
        if !self.json && self.html.is_none() {
            return io::stdout().write_all(table::render(&Report::new(findings, top)).as_bytes());
        }
        let report = Report::new(findings, top.max(DETAILED_PREFIXES));
        if let Some(path) = &self.html {
            let page = page(&report)?;
            create_private(path)
                .and_then(|mut file| file.write_all(page.as_bytes()))
                .map_err(|error| unwritable(path, error))?;
        }
        if self.json {
            writeln!(io::stdout(), "{}", serde_json::to_string_pretty(&report)?)?;
        }
        Ok(())
    }

    fn check_page(&self) -> io::Result<()> {
        let Some(path) = &self.html else {
            return Ok(());
        };
        let directory = path.parent().filter(|of| !of.as_os_str().is_empty());
        if path.is_dir() {
            Err(unwritable(path, "it is a directory"))
        } else if directory.is_some_and(|directory| !directory.is_dir()) {
            Err(unwritable(path, "its directory does not exist"))
        } else {
            Ok(())
        }
    }
}

fn unwritable(path: &Path, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!(
        "cannot write {}: {reason}. Give --html a file in a writable directory",
        path.display()
    ))
}

/// The page carries the report as JSON. Without a `<` in that, no key can end its `script` element.
fn page(report: &Report) -> io::Result<String> {
    let data = serde_json::to_string(report)?.replace('<', "\\u003c");
    Ok(include_str!("page.html").replacen("{{report}}", &data, 1))
}

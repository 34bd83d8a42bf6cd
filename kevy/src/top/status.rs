//! `kevy status`: a group at one moment, with what is wrong and what to do about it.

use super::diagnosis::Report;
use super::group::Group;
use super::scopes::Scope;
use super::screen::{Style, line, table};
use crate::endpoint::Endpoint;
use kevy_config::Guarantee;
use kevy_log::history::Shortfall;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;

/// The exit code if the given server does not answer. Code 2 is taken by usage errors.
const EXIT_UNREACHABLE: u8 = 3;

/// Which server to begin with.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Status {
    /// The client address of any member, primary or replica
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:6004", value_parser = Endpoint::parse)]
    server: Endpoint,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

impl Status {
    pub(crate) fn run(&self) -> ExitCode {
        let mut group = match Group::open(self.server.clone()) {
            Ok(group) => group,
            Err(reason) => {
                eprintln!("kevy: {reason}. Name a running server as HOST:PORT");
                return ExitCode::from(EXIT_UNREACHABLE);
            }
        };
        let report = Report::new(&group.describe());
        let text = if self.json {
            serde_json::to_string(&report).expect("its maps have strings as keys")
        } else {
            text(&report)
        };
        match writeln!(io::stdout(), "{text}") {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
            Ok(()) | Err(_) => ExitCode::from(u8::from(!report.problems.is_empty())),
        }
    }
}

fn text(report: &Report) -> String {
    fn cell(value: Option<impl ToString>) -> String {
        value.map_or("-".into(), |value| value.to_string())
    }
    let tabulate = |heading, rows: Vec<Vec<String>>| {
        let rows = rows.into_iter().map(|cells| (cells, Style::Plain));
        let lines = table(heading, rows.collect(), (usize::MAX, &[]));
        lines
            .into_iter()
            .map(|line| line.text)
            .chain([String::new()])
    };
    let mut lines: Vec<_> = report
        .group_id
        .iter()
        .map(|id| format!("Group {id}"))
        .collect();
    let servers = report.servers.iter().map(|server| {
        vec![
            cell(server.name.as_ref()),
            server.address.clone(),
            cell(server.role.as_ref()),
            cell(server.epoch),
            cell(server.lag),
            cell(server.keys),
            server.state.clone(),
        ]
    });
    lines.extend(tabulate(
        "<NAME,<ADDRESS,<ROLE,EPOCH,LAG,KEYS,<STATE",
        servers.collect(),
    ));
    if !report.scopes.is_empty() {
        let cells = |scope: &Scope| {
            vec![
                scope.prefix.clone(),
                scope.owner.clone(),
                cell(Some(scope.standbys.join(",")).filter(|names| !names.is_empty())),
                scope.state.clone(),
            ]
        };
        lines.extend(tabulate(
            "<SCOPE,<OWNER,<STANDBYS,<STATE",
            report.scopes.iter().map(cells).collect(),
        ));
    }
    lines.extend(guarantees(report));
    lines.extend(histories(report));
    for (setting, values) in &report.differences {
        let values: Vec<_> = values
            .iter()
            .map(|(name, value)| format!("{name} has '{value}'"))
            .collect();
        lines.push(format!("{setting} differs: {}", values.join(", ")));
    }
    lines.extend(notes(report));
    for problem in &report.problems {
        lines.push(format!("Problem: {}.", problem.what));
        lines.push(format!("  {}.", problem.remedy));
    }
    lines.extend(report.problems.is_empty().then(|| "No problems.".into()));
    let lines: Vec<_> = lines
        .iter()
        .map(|text| line(text, Style::Plain).text)
        .collect();
    lines.join("\n")
}

/// A paragraph that says what a reply promises, and how long the syncs take that it waits for.
fn guarantees(report: &Report) -> Vec<String> {
    let (mut names_by_text, mut syncs) = (BTreeMap::<_, Vec<&str>>::new(), Vec::new());
    for server in &report.servers {
        let name = server.name.as_ref().unwrap_or(&server.address);
        if let (Some(survives), Some(weakened_by)) =
            (&server.durability_survives, &server.durability_weakened_by)
        {
            let text = Guarantee::of_fields(survives, weakened_by).to_string();
            names_by_text.entry(text).or_default().push(name);
        }
        syncs.extend(
            server
                .sync_usec
                .map(|micros| format!("{:.2} ms on {name}", micros as f64 / 1e3)),
        );
    }
    let line = |(text, names): (&String, &Vec<&str>)| {
        if names.len() == report.servers.len() {
            format!("{text}.")
        } else {
            format!("{}: {text}.", names.join(", "))
        }
    };
    let mut lines: Vec<_> = names_by_text.iter().map(line).collect();
    lines.extend(
        (!syncs.is_empty()).then(|| format!("A sync of the log takes {}.", syncs.join(", "))),
    );
    lines.extend((!lines.is_empty()).then(String::new));
    lines
}

/// A paragraph that says how far back each server can be restored.
fn histories(report: &Report) -> Vec<String> {
    let lines = report.servers.iter().filter_map(|server| {
        let name = server.name.as_ref().unwrap_or(&server.address);
        let seconds = server.history_oldest_time.filter(|seconds| *seconds > 0)?;
        let time = crate::history::show(seconds.saturating_mul(1000));
        let mut text = format!("The history of {name} goes back to {time}");
        let is_meant =
            |limit: &Shortfall| server.history_limited_by.as_deref() == Some(limit.name());
        if let Some((why, remedy)) = Shortfall::ALL
            .into_iter()
            .find(is_meant)
            .map(Shortfall::explain)
        {
            text = format!("{text}. That is less than history-seconds, because {why}. {remedy}");
        }
        if server.history_pinned {
            text += ". It is pinned, and grows until CONFIG SET history-pinned no";
        }
        Some(text)
    });
    let mut lines: Vec<_> = lines.collect();
    lines.extend((!lines.is_empty()).then(String::new));
    lines
}

/// Informational lines about readers of changes, memory limits, data that resyncs have replaced, and damaged files. They do not count as problems.
fn notes(report: &Report) -> Vec<String> {
    let mut lines = Vec::new();
    lines.extend(report.servers.iter().filter_map(|server| {
        let (name, files) = server.name.as_ref().zip(server.unreplicated_files.as_ref())?;
        Some(format!(
            "A resync has replaced keys of {name}, which saved them in {files} in its data directory. They may hold acknowledged writes if other members were restored or started on other volumes meanwhile. To read such a file, replay it into a scratch server with `redis-cli --pipe < FILE`"
        ))
    }));
    for server in &report.servers {
        let name = server.name.as_ref().unwrap_or(&server.address);
        if let Some(count) = server.changes_readers.filter(|count| *count > 0) {
            let seconds = server.changes_max_lag_ms.unwrap_or(0) as f64 / 1e3;
            lines.push(format!(
                "Readers of changes on {name}: {count}. The slowest is {seconds:.1} s behind"
            ));
        }
        if let Some(warning) = &server.memory_warning {
            lines.push(format!("Warning about {name}: {warning}"));
        }
        if let Some(copy) = &server.copy_set_aside {
            lines.push(format!(
                "A full sync has replaced data of {name}, which kept it in {copy}. It has writes that the primary lacks. They may be acknowledged ones if other members were restored or started on other volumes meanwhile"
            ));
        }
        if let Some(names) = &server.set_aside_before_start {
            lines.push(format!(
                "At its start, {name} had data set aside in {names}. Read a directory with `kevy export`, and replay a file into a scratch server with `redis-cli --pipe`"
            ));
        }
        if let Some(count) = server.damaged_files.filter(|count| *count > 0) {
            lines.push(format!(
                "Files of {name} that the scrub has found damaged: {count}. Check its disk"
            ));
        }
    }
    lines
}

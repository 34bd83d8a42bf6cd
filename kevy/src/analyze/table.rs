//! Shows a report as plain text. Names come last in each line, so that a long or a wide one does not shift any column.

use super::report::{Prefix, Report, Row, Size};
use std::fmt::Write;

const SIZE_COLUMNS: [&str; 4] = ["memory", "±", "share", "keys"];

pub(super) fn render(report: &Report) -> String {
    let mut text = format!(
        "{} at {} uses {}. Its {} keys take {}.\n",
        report.product,
        report.server,
        bytes(report.used_memory_bytes),
        report.size.keys,
        with_margin(report.size.bytes, report.size.margin_bytes),
    );
    if report.size.keys == 0 {
        return text + &parts(report);
    }
    if let Some(compression) = &report.compression {
        let _ = writeln!(
            text,
            "Compression would save {}, or {} of that, judging by {} values.",
            with_margin(compression.saving_bytes, compression.margin_bytes),
            percent(compression.saving_bytes, report.size.bytes),
            compression.tried_values,
        );
    }
    let mut prefixes = vec![heading(&["expiring", "saving", "type", "db", "prefix"])];
    add_prefixes(&mut prefixes, report, &report.prefixes, 0);
    text += &aligned(&prefixes);
    for (name, rows) in [
        ("type", &report.types),
        ("database", &report.databases),
        ("deadline", &report.deadlines),
    ] {
        let line = |row: &Row| [cells(row.size, report), vec![row.name.clone()]].concat();
        let lines = std::iter::once(heading(&[name])).chain(rows.iter().map(line));
        text += &aligned(&lines.collect::<Vec<_>>());
    }
    text += &largest_keys(report);
    text += &parts(report);
    text + "\n" + &report.notes.join("\n") + "\n"
}

fn heading(names: &[&str]) -> Vec<String> {
    let names = SIZE_COLUMNS.iter().chain(names);
    names.map(|name| (*name).into()).collect()
}

fn cells(size: Size, report: &Report) -> Vec<String> {
    let margin = (size.margin_bytes > 0).then(|| bytes(size.margin_bytes));
    vec![
        bytes(size.bytes),
        margin.unwrap_or("0".into()),
        percent(size.bytes, report.size.bytes),
        size.keys.to_string(),
    ]
}

fn add_prefixes(lines: &mut Vec<Vec<String>>, report: &Report, prefixes: &[Prefix], depth: usize) {
    for prefix in prefixes {
        let name = match prefix.pattern.as_deref() {
            Some("") => "(empty key)",
            Some(pattern) => pattern,
            None => "(others)",
        };
        let more = if prefix.types.len() > 1 { "+" } else { "" };
        let saving = prefix.saving_bytes.filter(|_| report.compression.is_some());
        let example = prefix
            .example
            .as_ref()
            .map(|key| format!("  (such as {key})"));
        let own = vec![
            percent(prefix.keys_with_deadline, prefix.size.keys),
            saving.map_or("-".into(), bytes),
            prefix.types.first().cloned().unwrap_or_default() + more,
            prefix.database.to_string(),
            "  ".repeat(depth) + name + &example.unwrap_or_default(),
        ];
        lines.push([cells(prefix.size, report), own].concat());
        add_prefixes(lines, report, &prefix.children, depth + 1);
    }
}

fn parts(report: &Report) -> String {
    let mut lines = vec![
        ["memory", "share", "part of the used memory"]
            .map(String::from)
            .to_vec(),
    ];
    lines.extend(report.parts.iter().map(|part| {
        vec![
            bytes(part.bytes),
            percent(part.bytes, report.used_memory_bytes),
            part.name.clone(),
        ]
    }));
    aligned(&lines)
}

fn largest_keys(report: &Report) -> String {
    let is_complete = report.measured_keys == report.size.keys;
    let title = if is_complete {
        "largest keys"
    } else {
        "largest measured keys"
    };
    let mut lines = vec![
        ["memory", "deadline", "type", "db", title]
            .map(String::from)
            .to_vec(),
    ];
    lines.extend(report.largest_keys.iter().map(|key| {
        vec![
            bytes(key.bytes),
            if key.has_deadline { "yes" } else { "no" }.into(),
            key.type_name.clone(),
            key.database.to_string(),
            key.name.clone(),
        ]
    }));
    aligned(&lines)
}

/// A table after an empty line. All columns but the last are aligned to the right.
fn aligned(lines: &[Vec<String>]) -> String {
    let width = |at: usize| lines.iter().map(|line| line[at].chars().count()).max();
    let widths: Vec<_> = (0..lines[0].len() - 1).filter_map(width).collect();
    let mut text = String::from("\n");
    for line in lines {
        for (cell, width) in line.iter().zip(&widths) {
            let _ = write!(text, "{cell:>width$}  ");
        }
        let _ = writeln!(text, "{}", line[widths.len()]);
    }
    text
}

fn bytes(bytes: u64) -> String {
    crate::top::size(Some(bytes as f64))
}

fn with_margin(amount: u64, margin: u64) -> String {
    match margin {
        0 => bytes(amount),
        _ => format!("{} ± {}", bytes(amount), bytes(margin)),
    }
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64)
}

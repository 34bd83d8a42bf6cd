//! The table of `kevy top --clients`: the load of each application on one server.

use super::group::Sample;
use super::screen::{Line, Style, count, line, percent, size, table};
use crate::info::Info;

/// The applications of a server, with the one that has taken the most time since the last sample first.
pub(super) fn lines(sample: &Sample, width: usize) -> Vec<Line> {
    let title = format!(
        "Clients of {}, by name or else by library and host",
        sample.label()
    );
    let mut lines = Vec::from(["", &title].map(|text| line(text, Style::Plain)));
    let before =
        (sample.before.as_ref()).map(|(time, info)| (time.as_secs_f64(), info.applications()));
    let mut rows = Vec::new();
    for (name, row) in sample.info.iter().flat_map(Info::applications) {
        let rate = |field| {
            let (seconds, before) = before.as_ref()?;
            // An application that is new, or was counted anew, has caused all of its load since the last sample.
            let (now, earlier) = (
                row.number(field)?,
                before.get(&name).and_then(|it| it.number(field)),
            );
            Some((now - earlier.filter(|earlier| *earlier <= now).unwrap_or(0.0)) / seconds)
        };
        let [commands, micros, input, output] =
            ["commands", "usec", "input_bytes", "output_bytes"].map(rate);
        let total = row.number("commands");
        let order = [micros, commands, total].map(|it| std::cmp::Reverse(it.unwrap_or(0.0) as u64));
        let time = percent(micros.map(|micros| micros / 1e6));
        rows.push((
            order,
            vec![
                name,
                count(commands),
                time,
                size(input),
                size(output),
                count(total),
            ],
        ));
    }
    rows.sort();
    if rows.is_empty() {
        lines.push(line("This server reports none.", Style::Plain));
    } else {
        let rows = rows.into_iter().map(|(_, cells)| (cells, Style::Plain));
        lines.extend(table(
            "<CLIENT,OPS/S,TIME,IN/S,OUT/S,COMMANDS",
            rows.collect(),
            (width, &["COMMANDS"]),
        ));
    }
    lines
}

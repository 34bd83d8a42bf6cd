//! The lines that `kevy top` shows for one round of samples.

use super::group::Sample;
use super::health::{self, keys, lag, role};
use crate::info::Info;

const UNKNOWN: &str = "-";
const GAP: &str = "  ";
/// How many characters the bar of a shard's load has.
const BAR: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Plain,
    Heading,
    /// The server whose shards are shown.
    Chosen,
    Trouble,
}

/// One line of output. Control characters from server replies have been replaced.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) text: String,
    pub(super) style: Style,
}

/// The index of the server whose shards are shown: the chosen one, else the primary, else any that answers.
pub(super) fn shown(samples: &[Sample], chosen: Option<&str>) -> usize {
    let mut all = samples.iter();
    let find = |wanted: fn(&Info) -> bool| {
        let mut all = samples.iter();
        all.position(|sample| sample.info.as_ref().is_ok_and(wanted))
    };
    all.position(|sample| Some(&*sample.address) == chosen)
        .or_else(|| find(|info| role(info) == "primary"))
        .or_else(|| find(|_| true))
        .unwrap_or(0)
}

/// What the screen shows of one server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Detail {
    #[default]
    Shards,
    Clients,
}

/// Renders the screen, with the `detail` of the server at address `chosen`. Columns other than the state are dropped to fit `width`.
pub(super) fn lines(
    samples: &[Sample],
    chosen: Option<&str>,
    detail: Detail,
    width: usize,
) -> Vec<Line> {
    let shown = shown(samples, chosen);
    let rows = samples.iter().enumerate().map(|(index, sample)| {
        let (cells, is_healthy) = server_cells(sample);
        let style = match (is_healthy, index == shown) {
            (false, _) => Style::Trouble,
            (true, true) => Style::Chosen,
            (true, false) => Style::Plain,
        };
        (cells, style)
    });
    let heading = "<NAME,<ADDRESS,<ROLE,EPOCH,LAG,OPS/S,CLIENTS,KEYS,MEMORY,<STATE";
    let has_names = samples.iter().all(|sample| sample.name.is_some());
    let optional: &[&str] = if has_names {
        &["ADDRESS", "CLIENTS", "MEMORY", "KEYS", "EPOCH"]
    } else {
        &["NAME", "EPOCH", "CLIENTS", "MEMORY", "KEYS"]
    };
    let mut lines = table(heading, rows.collect(), (width, optional));
    lines.extend(unwritten_scopes(samples).map(|text| line(&text, Style::Trouble)));
    if let Some(sample) = samples.get(shown).filter(|_| detail == Detail::Clients) {
        lines.extend(super::clients::lines(sample, width));
    } else if let Some(sample) = samples.get(shown) {
        let title = format!(
            "Shards of {}{}",
            sample.label(),
            spread(sample).unwrap_or_default()
        );
        if let Some(text) = compression(sample) {
            lines.extend(["", &text].map(|text| line(text, Style::Plain)));
        }
        lines.extend(["", &title].map(|text| line(text, Style::Plain)));
        let heading = "SHARD,<LOAD,OPS/S,CROSS,CLIENTS,KEYS,MEMORY,SYNC LAG";
        match shard_rows(sample) {
            rows if rows.is_empty() => lines.push(line("This server reports none.", Style::Plain)),
            rows => lines.extend(table(
                heading,
                rows,
                (width, &["CLIENTS", "MEMORY", "KEYS"]),
            )),
        }
    }
    lines
}

/// Describes the values that a server holds compressed, if it has any.
fn compression(sample: &Sample) -> Option<String> {
    let info = sample.info.as_ref().ok()?;
    let values = info.number("compressed_values").filter(|it| *it > 0.0)?;
    let load = sample.before.as_ref().and_then(|(time, before)| {
        Some(growth(info, before, "compression_cpu_usec")? / 1e6 / time.as_secs_f64())
    });
    Some(format!(
        "Compression on {}: {} values, {} saved, {} of a core",
        sample.label(),
        count(Some(values)),
        size(info.number("compression_saved_bytes")),
        percent(load)
    ))
}

/// Describes how many shards are active, and why. Returns `None` for older servers, which do not report that.
fn spread(sample: &Sample) -> Option<String> {
    let info = sample.info.as_ref().ok()?;
    let why = match info.text("active_shards_reason")? {
        "light_load" => "the load needs no more",
        "heavy_load" => "the load needs them",
        "cores_busy" => "no further core is free",
        "no_gain" => "more were slower",
        "fixed" => "adaptive-shards is off",
        "forwarding" => "forwarding keeps clients in place",
        other => other,
    };
    Some(format!(": {} active, {why}", info.text("active_shards")?))
}

/// Returns a warning if some scopes have no writer among the servers that answered. Embedded members are never among those.
fn unwritten_scopes(samples: &[Sample]) -> Option<String> {
    let infos = || {
        samples
            .iter()
            .filter_map(|sample| sample.info.as_ref().ok())
    };
    let all = infos().find_map(|info| info.number("scopes"))?;
    let open: f64 = infos().filter_map(|info| info.number("scopes_open")).sum();
    (open < all).then(|| {
        format!(
            "{} of {all} scopes have no writer among these servers",
            all - open
        )
    })
}

/// Describes a responding server's own problem or, if it has none, the members that it sees as down.
fn trouble(info: &Info) -> Option<String> {
    let members = info.rows("member");
    let down = members.values().filter(|member| !member.is_set("up"));
    let down: Vec<_> = down.filter_map(|member| member.text("id")).collect();
    health::trouble(info)
        .map(|(words, _)| words.to_owned())
        .or_else(|| (!down.is_empty()).then(|| format!("{} down", down.join(","))))
}

/// The cells of a server's row, and whether the server is healthy.
fn server_cells(sample: &Sample) -> (Vec<String>, bool) {
    let name = sample.name.clone().unwrap_or_else(|| UNKNOWN.into());
    let mut cells = vec![name, sample.address.clone()];
    let info = match &sample.info {
        Ok(info) => info,
        Err(reason) => {
            cells.extend([UNKNOWN; 7].map(String::from));
            cells.push(reason.clone());
            return (cells, false);
        }
    };
    let before = sample.before.as_ref();
    let commands = before.and_then(|(time, before)| {
        Some(growth(info, before, "total_commands_processed")? / time.as_secs_f64())
    });
    let trouble = trouble(info);
    cells.extend([
        role(info).into(),
        info.text("members_epoch").unwrap_or(UNKNOWN).into(),
        count(lag(info)),
        count(commands),
        count(info.number("connected_clients")),
        count(Some(keys(info))),
        size(info.number("used_memory")),
        trouble
            .clone()
            .unwrap_or_else(|| match info.text("scopes_open") {
                Some(open) => format!("ok, writes {open}"),
                None => "ok".into(),
            }),
    ]);
    (cells, trouble.is_none())
}

fn shard_rows(sample: &Sample) -> Vec<(Vec<String>, Style)> {
    let shards = sample.info.iter().flat_map(|info| info.rows("shard"));
    let before = sample.before.as_ref();
    let before = before.map(|(time, info)| (time.as_secs_f64(), info.rows("shard")));
    let rows = shards.map(|(number, shard)| {
        let rate = |name| {
            let (seconds, shards) = before.as_ref()?;
            Some(growth(&shard, shards.get(&number)?, name)? / seconds)
        };
        let load = rate("busy_usec").map(|micros| (micros / 1e6).min(1.0));
        let bar = "#".repeat((load.unwrap_or(0.0) * BAR as f64).round() as usize);
        let commands = rate("commands").filter(|commands| *commands > 0.0);
        let cross = rate("cross_shard").zip(commands);
        let cells = vec![
            number.to_string(),
            format!("[{bar:BAR$}] {:>4}", percent(load)),
            count(rate("commands")),
            percent(cross.map(|(cross, all)| (cross / all).min(1.0))),
            count(shard.number("clients")),
            count(shard.number("keys")),
            size(shard.number("dataset_bytes")),
            shard
                .text("sync_lag_ms")
                .map_or_else(|| UNKNOWN.into(), |lag| format!("{lag} ms")),
        ];
        (cells, Style::Plain)
    });
    rows.collect()
}

/// By how much a counter has grown; none if it was reset.
fn growth(now: &Info, before: &Info, name: &str) -> Option<f64> {
    Some(now.number(name)? - before.number(name)?).filter(|growth| *growth >= 0.0)
}

pub(super) fn percent(share: Option<f64>) -> String {
    share.map_or_else(|| UNKNOWN.into(), |share| format!("{:.0}%", share * 100.0))
}

pub(super) fn count(number: Option<f64>) -> String {
    scaled(number, 1000.0, ["", "k", "M", "G", "T"])
}

pub(crate) fn size(bytes: Option<f64>) -> String {
    scaled(bytes, 1024.0, ["B", "K", "M", "G", "T"])
}

fn scaled(number: Option<f64>, step: f64, units: [&str; 5]) -> String {
    let Some(mut number) = number else {
        return UNKNOWN.into();
    };
    let mut at = 0;
    while number >= step && at + 1 < units.len() {
        (number, at) = (number / step, at + 1);
    }
    let decimals = usize::from(at > 0 && number < 100.0);
    format!("{number:.decimals$}{}", units[at])
}

/// Formats a table. `heading` lists the columns, with `<` before left-aligned ones. The `optional` columns
/// are dropped in order until the width is at most `most`.
pub(super) fn table(
    heading: &str,
    mut rows: Vec<(Vec<String>, Style)>,
    (most, optional): (usize, &[&str]),
) -> Vec<Line> {
    let titles = heading
        .split(',')
        .map(|name| name.trim_start_matches('<').to_owned());
    rows.insert(0, (titles.collect(), Style::Heading));
    let columns = heading.split(',').enumerate().map(|(index, name)| {
        let width = rows
            .iter()
            .map(|(cells, _)| cells[index].chars().count())
            .max();
        // Cap the column width, since a server may send very long text and `format!` panics on a width above 65535.
        (index, name.starts_with('<'), width.unwrap_or(0).min(255))
    });
    let mut columns: Vec<_> = columns.collect();
    for title in optional {
        let widths = columns.iter().map(|(.., width)| width + GAP.len());
        if widths.sum::<usize>() - GAP.len() > most {
            columns.retain(|(index, ..)| rows[0].0[*index] != *title);
        }
    }
    let lines = rows.iter().map(|(cells, style)| {
        let cells = columns.iter().map(|&(index, is_left, width)| {
            if is_left {
                format!("{:<width$}", cells[index])
            } else {
                format!("{:>width$}", cells[index])
            }
        });
        line(cells.collect::<Vec<_>>().join(GAP).trim_end(), *style)
    });
    lines.collect()
}

pub(super) fn line(text: &str, style: Style) -> Line {
    let text = text.replace(char::is_control, "?");
    Line { text, style }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn sample(name: &str, info: Result<&str, &str>, before: &str) -> Sample {
        Sample {
            name: Some(name.into()),
            address: format!("{name}:1"),
            info: info.map(Info::parse).map_err(String::from),
            before: Some((Duration::from_secs(2), Info::parse(before))),
        }
    }

    #[test]
    fn rates_are_computed_from_two_info_samples_and_the_shards_of_the_primary_are_shown() {
        let now = "election_role:primary\nmembers_epoch:3\ntotal_commands_processed:5000\nconnected_clients:2\n\
                   used_memory:3145728\nactive_shards:1\nactive_shards_reason:cores_busy\ndb0:keys=7\ndb3:keys=1\n\
                   shard0:busy_usec=1600000,commands=4100,cross_shard=1000,clients=2,keys=8,dataset_bytes=900,sync_lag_ms=40";
        let before =
            "total_commands_processed:1000\nshard0:busy_usec=600000,commands=100,cross_shard=0";
        let samples = [
            sample("a", Err("no\x1b[2J"), ""),
            sample("b", Ok(now), before),
        ];
        let text: Vec<_> = lines(&samples, None, Detail::Shards, 80)
            .into_iter()
            .map(|line| line.text)
            .collect();
        assert_eq!(
            text,
            [
                "NAME  ADDRESS  ROLE     EPOCH  LAG  OPS/S  CLIENTS  KEYS  MEMORY  STATE",
                "a     a:1      -            -    -      -        -     -       -  no?[2J",
                "b     b:1      primary      3    -   2.0k        2     8    3.0M  ok",
                "",
                "Shards of b: 1 active, no further core is free",
                "SHARD  LOAD               OPS/S  CROSS  CLIENTS  KEYS  MEMORY  SYNC LAG",
                "    0  [#####     ]  50%   2.0k    25%        2     8    900B     40 ms",
            ]
        );
    }

    #[test]
    fn a_narrow_screen_still_shows_the_state_column() {
        let member = "role:master\nwrite_refusal:NOREPLICAS\nscopes:2\nscopes_open:1";
        let samples = [
            sample("a", Err("connection refused"), ""),
            sample("b", Ok(member), ""),
        ];
        let lines = lines(&samples, None, Detail::Shards, 60);
        let ends = [
            "STATE",
            "connection refused",
            "lacks replicas",
            "1 of 2 scopes have no writer among these servers",
        ];
        for (line, end) in lines.iter().zip(ends) {
            assert!(
                line.text.len() <= 60 && line.text.ends_with(end),
                "{line:?}"
            );
        }
    }

    #[test]
    fn a_counter_that_was_reset_has_no_rate() {
        let reset = sample(
            "a",
            Ok("total_commands_processed:1"),
            "total_commands_processed:9",
        );
        assert_eq!(server_cells(&reset).0[5], UNKNOWN);
    }
}

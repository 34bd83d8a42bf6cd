//! The plot: throughput by pipelining, one line per server, one panel per load.
//!
//! Where only one pipeline depth was measured, the x axis is the number of connections, else the size of values. If neither
//! varies, the panel shows the servers side by side: that is the picture of an accept-shards sweep.

use std::collections::HashSet;
use std::fs;
use std::ops::Range;
use std::path::Path;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::{
    BLACK, Cartesian2d, ChartBuilder, ChartContext, Circle, Color, DrawingArea, IntoDrawingArea,
    IntoFont, LineSeries, PathElement, RGBColor, Rectangle, SVGBackend, SeriesLabelPosition, Text,
    WHITE,
};
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::error::{Doing, Error};
use crate::report::Report;
use crate::workload::Cell;

const THROUGHPUT: Format = Format {
    pixels: (640, 400),
    across: 2,
    y_name: "thousand commands per second",
    decimals: 0,
    has_bars: false,
};
const RATIOS: Format = Format {
    pixels: (1280, 340),
    across: 1,
    y_name: "throughput ratio",
    decimals: 2,
    has_bars: true,
};
const MISSES: Format = Format {
    y_name: "misses, percent",
    decimals: 0,
    ..THROUGHPUT
};
/// Characters of labels that fit along a panel of ratios.
const LABEL_CHARACTERS: usize = 150;
/// Width of a category's bars together, as a part of its place.
const BARS_WIDTH: f64 = 0.6;
/// Room above the highest point for the legend, as a part of its height.
const HEADROOM: f64 = 1.35;
/// Colours that remain apart for the colour-blind (Okabe and Ito's set), used in turn.
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
];

/// How the panels of a plot look.
struct Format {
    /// Width and height of one panel.
    pixels: (u32, u32),
    /// Panels side by side.
    across: usize,
    y_name: &'static str,
    decimals: usize,
    has_bars: bool,
}

/// One bar of [`write_ratios`].
pub(crate) struct Ratio {
    pub(crate) series: String,
    pub(crate) category: String,
    pub(crate) value: f64,
}

/// One chart: categories along x, a line per series with (category, value) points.
#[derive(Clone, Debug, PartialEq)]
struct Panel {
    title: String,
    x_name: &'static str,
    categories: Vec<String>,
    lines: Vec<(String, Vec<(usize, f64)>)>,
}

/// Writes the plot of a report as SVG.
///
/// # Errors
/// [`Error::Io`] when it cannot be drawn or written.
pub fn write(report: &Report, path: &Path) -> Result<(), Error> {
    let text = svg(report).doing(|| "draw the plot".to_owned())?;
    fs::write(path, text).doing(|| format!("write {}", path.display()))
}

/// The plot of a report as SVG text.
///
/// # Errors
/// When a panel cannot be drawn.
pub fn svg(report: &Report) -> Result<String, std::io::Error> {
    render(&panels(report), &THROUGHPUT)
}

/// Writes bar charts as SVG: for each titled group, as many panels as its labels need.
pub(crate) fn write_ratios(groups: &[(&str, Vec<Ratio>)], path: &Path) -> Result<(), Error> {
    let mut panels = Vec::new();
    for (title, ratios) in groups {
        let categories = distinct(ratios.iter().map(|ratio| &ratio.category));
        let longest = categories.iter().map(String::len).fold(1, usize::max);
        for part in categories.chunks(LABEL_CHARACTERS.div_ceil(longest)) {
            panels.push(Panel {
                title: (*title).to_owned(),
                x_name: "",
                categories: part.to_vec(),
                lines: lines_of(ratios, part),
            });
        }
    }
    let text = render(&panels, &RATIOS).doing(|| "draw the plot".to_owned())?;
    fs::write(path, text).doing(|| format!("write {}", path.display()))
}

/// Writes misses against memory as SVG: a panel for each titled group, and a line for each series.
pub(crate) fn write_misses(groups: &[(&str, Vec<Ratio>)], path: &Path) -> Result<(), Error> {
    let panel = |(title, points): &(&str, Vec<Ratio>)| {
        let categories = distinct(points.iter().map(|point| &point.category));
        Panel {
            title: (*title).to_owned(),
            x_name: "resident MiB",
            lines: lines_of(points, &categories),
            categories,
        }
    };
    let panels: Vec<_> = groups.iter().map(panel).collect();
    let text = render(&panels, &MISSES).doing(|| "draw the plot".to_owned())?;
    fs::write(path, text).doing(|| format!("write {}", path.display()))
}

fn lines_of(ratios: &[Ratio], categories: &[String]) -> Vec<(String, Vec<(usize, f64)>)> {
    let point = |ratio: &Ratio| {
        let at = categories.iter().position(|name| *name == ratio.category)?;
        Some((at, ratio.value))
    };
    let line = |name: String| {
        let own = ratios.iter().filter(|ratio| ratio.series == name);
        let points = own.filter_map(point).collect();
        (name, points)
    };
    let series = distinct(ratios.iter().map(|ratio| &ratio.series));
    series.into_iter().map(line).collect()
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = HashSet::new();
    names.filter(|name| seen.insert(*name)).cloned().collect()
}

fn render(panels: &[Panel], format: &Format) -> Result<String, std::io::Error> {
    let rows = panels.len().div_ceil(format.across).max(1);
    let columns = panels.len().clamp(1, format.across);
    let size = (
        format.pixels.0 * columns as u32,
        format.pixels.1 * rows as u32,
    );
    let mut text = String::new();
    {
        let root = SVGBackend::with_string(&mut text, size).into_drawing_area();
        root.fill(&WHITE).map_err(std::io::Error::other)?;
        for (area, panel) in root.split_evenly((rows, columns)).iter().zip(panels) {
            draw(area, panel, format).map_err(|error| std::io::Error::other(error.to_string()))?;
        }
        root.present().map_err(std::io::Error::other)?;
    }
    Ok(text)
}

/// What a panel has along x.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Axis {
    Pipeline,
    Connections,
    ValueBytes,
}

impl Axis {
    /// The first that varies.
    fn of(report: &Report) -> Self {
        let varies = |axis: &Self| {
            let mut places = report.cells.iter().map(|cell| axis.split(cell.cell).0);
            places
                .next()
                .is_some_and(|first| places.any(|place| place != first))
        };
        let all = [Self::Pipeline, Self::Connections, Self::ValueBytes];
        all.into_iter().find(varies).unwrap_or(Self::Pipeline)
    }

    /// The cell's place on the axis, and the cell without it.
    fn split(self, mut cell: Cell) -> (usize, Cell) {
        let place = std::mem::take(match self {
            Self::Pipeline => &mut cell.pipeline,
            Self::Connections => &mut cell.connections,
            Self::ValueBytes => &mut cell.value_bytes,
        });
        (place, cell)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Pipeline => "pipelining",
            Self::Connections => "connections",
            Self::ValueBytes => "bytes per value",
        }
    }
}

fn panels(report: &Report) -> Vec<Panel> {
    let (axis, mut loads) = (Axis::of(report), Vec::new());
    for cell in &report.cells {
        let (_, load) = axis.split(cell.cell);
        if !loads.contains(&load) {
            loads.push(load);
        }
    }
    let panel = |load| panel(report, axis, load);
    loads.into_iter().map(panel).collect()
}

fn panel(report: &Report, axis: Axis, load: Cell) -> Panel {
    let rows: Vec<(usize, &str, f64)> = report
        .rows()
        .filter(|(cell, _)| axis.split(**cell).1 == load)
        .map(|(cell, server)| {
            let kops = server.median.ops_per_s / 1000.0;
            (axis.split(*cell).0, server.name.as_str(), kops)
        })
        .collect();
    let mut places: Vec<usize> = rows.iter().map(|row| row.0).collect();
    places.sort_unstable();
    places.dedup();
    let hop = load
        .hop_percent
        .map_or_else(String::new, |hop| format!(", {hop} % hops"));
    let log = load
        .fsync
        .map_or_else(String::new, |fsync| format!(", logged {fsync}"));
    let replicas = load
        .replicas
        .map_or_else(String::new, |replicas| format!(", {replicas} replicas"));
    let (bytes, connections, depth) = (load.value_bytes, load.connections, load.pipeline);
    let rest = match axis {
        Axis::Pipeline => format!(" of {bytes} bytes, {connections} connections"),
        Axis::Connections => format!(" of {bytes} bytes, pipelining {depth}"),
        Axis::ValueBytes => format!(", {connections} connections, pipelining {depth}"),
    };
    let command = load.command.to_string().to_uppercase();
    let title = format!("{command}{rest}{hop}{log}{replicas}");
    match places[..] {
        [place] => by_server(format!("{title}, {} {place}", axis.name()), &rows),
        _ => along(axis, title, &places, &rows),
    }
}

fn by_server(title: String, rows: &[(usize, &str, f64)]) -> Panel {
    let points = rows.iter().enumerate().map(|(at, row)| (at, row.2));
    Panel {
        title,
        x_name: "server",
        categories: rows.iter().map(|row| row.1.to_owned()).collect(),
        lines: vec![("throughput".to_owned(), points.collect())],
    }
}

fn along(axis: Axis, title: String, places: &[usize], rows: &[(usize, &str, f64)]) -> Panel {
    let mut lines: Vec<(String, Vec<(usize, f64)>)> = Vec::new();
    for (place, name, kops) in rows {
        let at = places.partition_point(|other| other < place);
        match lines.iter_mut().find(|line| line.0 == *name) {
            Some(line) => line.1.push((at, *kops)),
            None => lines.push(((*name).to_owned(), vec![(at, *kops)])),
        }
    }
    for line in &mut lines {
        line.1.sort_by_key(|point| point.0);
    }
    Panel {
        title,
        x_name: axis.name(),
        categories: places.iter().map(ToString::to_string).collect(),
        lines,
    }
}

/// An axis of places 0, 1, 2 ... with a label at each and half a place of room at both ends.
struct Places(usize);

impl Ranged for Places {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        let part = (value + 0.5) / self.0.max(1) as f64;
        limit.0 + (part * f64::from(limit.1 - limit.0)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, _: Hint) -> Vec<f64> {
        (0..self.0).map(|at| at as f64).collect()
    }

    fn range(&self) -> Range<f64> {
        -0.5..self.0 as f64 - 0.5
    }
}

type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<Places, RangedCoordf64>>;
type Drawn<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn draw(area: &DrawingArea<SVGBackend<'_>, Shift>, panel: &Panel, format: &Format) -> Drawn {
    let figure = |value: &f64| format!("{value:.*}", format.decimals);
    let points = panel.lines.iter().flat_map(|line| &line.1);
    let top = points.map(|point| point.1).fold(1.0, f64::max) * HEADROOM;
    let x_axis = Places(panel.categories.len());
    let mut chart = ChartBuilder::on(area)
        .caption(&panel.title, ("sans-serif", 22))
        .margin(12)
        .x_label_area_size(44)
        .y_label_area_size(96)
        .build_cartesian_2d(x_axis, 0.0..top)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .x_desc(panel.x_name)
        .y_desc(format.y_name)
        .x_labels(panel.categories.len())
        .x_label_formatter(&|at| category(panel, *at))
        .y_label_formatter(&figure)
        .label_style(("sans-serif", 16))
        .axis_desc_style(("sans-serif", 17))
        .draw()?;
    let figures = if format.has_bars {
        draw_bars(&mut chart, panel)?
    } else {
        draw_lines(&mut chart, panel)?
    };
    let style = ("sans-serif", 14).into_font().color(&BLACK);
    let style = style.pos(Pos::new(HPos::Center, VPos::Bottom));
    chart.draw_series(
        figures
            .iter()
            .map(|(x, y)| Text::new(figure(y), (*x, y + top / 50.0), style.clone())),
    )?;
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE.mix(0.8))
        .border_style(RGBColor(200, 200, 200))
        .label_font(("sans-serif", 16))
        .draw()?;
    Ok(())
}

/// Returns the points to label with their figure.
fn draw_lines<'a, 'b: 'a>(chart: &mut Chart<'a, 'b>, panel: &Panel) -> Drawn<Vec<(f64, f64)>> {
    for (number, (name, points)) in panel.lines.iter().enumerate() {
        let colour = COLOURS[number % COLOURS.len()];
        let at = |point: &(usize, f64)| (point.0 as f64, point.1);
        chart
            .draw_series(LineSeries::new(
                points.iter().map(at),
                colour.stroke_width(2),
            ))?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(2)));
        chart.draw_series(
            points
                .iter()
                .map(|p| Circle::new(at(p), 4, colour.filled())),
        )?;
    }
    Ok(highest(panel).map(|(at, y)| (at as f64, y)).collect())
}

/// Returns the top of each bar.
fn draw_bars<'a, 'b: 'a>(chart: &mut Chart<'a, 'b>, panel: &Panel) -> Drawn<Vec<(f64, f64)>> {
    let width = BARS_WIDTH / panel.lines.len() as f64;
    let mut tops = Vec::new();
    for (number, (name, points)) in panel.lines.iter().enumerate() {
        let fill = COLOURS[number % COLOURS.len()].filled();
        let left = |at: usize| at as f64 - BARS_WIDTH / 2.0 + number as f64 * width;
        let bar = |&(at, y): &(usize, f64)| {
            Rectangle::new([(left(at), y), (left(at) + width, 0.0)], fill)
        };
        chart
            .draw_series(points.iter().map(bar))?
            .label(name)
            .legend(move |(x, y)| Rectangle::new([(x, y - 5), (x + 18, y + 5)], fill));
        tops.extend(points.iter().map(|&(at, y)| (left(at) + width / 2.0, y)));
    }
    Ok(tops)
}

/// The highest point of each category, which alone bears its figure: more would overlap.
fn highest(panel: &Panel) -> impl Iterator<Item = (usize, f64)> {
    (0..panel.categories.len()).filter_map(|at| {
        let points = panel.lines.iter().flat_map(|line| &line.1);
        points
            .filter(|point| point.0 == at)
            .map(|point| point.1)
            .max_by(f64::total_cmp)
            .map(|kops| (at, kops))
    })
}

/// The name at a place of the x axis, which lies on a whole number.
fn category(panel: &Panel, at: f64) -> String {
    let name = panel.categories.get(at.round() as usize);
    name.cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::report;

    /// Whether tags are closed in order, attributes are quoted and nothing stands outside the root.
    fn is_well_formed(text: &str) -> bool {
        let mut open: Vec<&str> = Vec::new();
        let mut roots = 0;
        for part in text.split('<').skip(1) {
            let Some((tag, content)) = part.split_once('>') else {
                return false;
            };
            if content.contains('&') && !content.contains(';') {
                return false;
            }
            if tag.starts_with(['?', '!']) {
                continue;
            }
            if let Some(name) = tag.strip_prefix('/') {
                if open.pop() != Some(name) {
                    return false;
                }
                continue;
            }
            if tag.matches('"').count() % 2 != 0 {
                return false;
            }
            roots += usize::from(open.is_empty());
            if !tag.ends_with('/') {
                open.push(tag.split_ascii_whitespace().next().unwrap_or_default());
            }
        }
        open.is_empty() && roots == 1
    }

    #[test]
    fn the_checker_knows_bad_from_good() {
        assert!(is_well_formed("<svg a=\"1\"><g/><t>x</t></svg>"));
        for bad in ["<svg>", "<a><b></a></b>", "<a b=\"/>", "<a/><b/>", ""] {
            assert!(!is_well_formed(bad), "{bad}");
        }
    }

    #[test]
    fn the_plot_is_well_formed_and_names_everything() {
        let text = svg(&report(&[1, 16, 64])).unwrap();
        assert!(is_well_formed(&text));
        for name in ["redis", "kevy", "kevy/n=2", "pipelining", "SET of 64 bytes"] {
            assert!(text.contains(name), "{name}");
        }
        assert_eq!(text.matches("<polyline").count() % 3, 0);
    }

    #[test]
    fn one_depth_puts_the_servers_side_by_side() {
        let panels = panels(&report(&[16]));
        assert_eq!(panels.len(), 1);
        assert_eq!(panels[0].categories, ["redis", "kevy", "kevy/n=2"]);
        assert!(is_well_formed(&svg(&report(&[16])).unwrap()));
    }

    #[test]
    fn depths_are_ordered_and_lines_are_by_server() {
        let panels = panels(&report(&[16, 1]));
        assert_eq!(panels[0].categories, ["1", "16"]);
        assert_eq!(panels[0].lines.len(), 3);
        assert!(panels[0].lines.iter().all(|line| line.1[0].0 == 0));
        let highest: Vec<(usize, f64)> = highest(&panels[0]).collect();
        assert_eq!(highest, [(0, 0.15), (1, 0.15)]);
    }

    #[test]
    fn connections_are_along_x_if_only_they_vary() {
        let mut report = report(&[1, 1]);
        report.cells[0].cell.connections = 500;
        report.cells[1].cell.connections = 5;
        let panels = panels(&report);
        assert_eq!((panels.len(), panels[0].x_name), (1, "connections"));
        assert_eq!(panels[0].categories, ["5", "500"]);
    }

    #[test]
    fn nothing_measured_still_draws() {
        assert!(is_well_formed(&svg(&report(&[])).unwrap()));
    }
}

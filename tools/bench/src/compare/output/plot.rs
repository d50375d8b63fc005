//! Draws the comparison as SVG. The background is opaque, so the plot is legible on light and dark pages.

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::compare::measures::Measure;
use crate::compare::report::Report;
use crate::compare::results::{System, Workload};
use crate::compare::runner::FILL_IN_FLIGHT;
use crate::page::number;

const WIDTH: u32 = 900;
const PANEL_HEIGHT: u32 = 150;
const CURVE_HEIGHT: u32 = 250;
/// Within a panel, in pixels: where the bars start, the longest bar, and the distance between two bars.
const BAR_LEFT: i32 = 100;
const BAR_LENGTH_MAX: f64 = 250.0;
const BAR_PITCH: i32 = 21;
const INK: RGBColor = RGBColor(0x1f, 0x23, 0x28);
const GRID: RGBColor = RGBColor(0xe1, 0xe4, 0xe8);

const PANELS: [(&str, Measure); 8] = [
    ("Links, 64 in flight (higher is better)", Measure::Rate(Workload::Link)),
    ("Coalesced links, 256 in flight (higher is better)", Measure::Rate(Workload::LinkStream)),
    ("Unary validations or reads (higher is better)", Measure::Rate(Workload::Read)),
    ("Link p99 (lower is better)", Measure::LinkP99),
    ("Write gap after SIGKILL of the leader (lower is better)", Measure::WriteGap),
    ("Server CPU per whole pairing (lower is better)", Measure::PairingCpu),
    ("CPU per link with 64 sessions ÷ with 4 (lower is better)", Measure::Sessions),
    ("Disk per imported account and node (lower is better)", Measure::Disk),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(super) fn render(report: &Report) -> anyhow::Result<String> {
    let mut svg = String::new();
    {
        let rows = PANELS.len().div_ceil(2);
        let bars_height = PANEL_HEIGHT * rows as u32;
        let root = SVGBackend::with_string(&mut svg, (WIDTH, bars_height + CURVE_HEIGHT)).into_drawing_area();
        root.fill(&WHITE)?;
        let (bars, curve) = root.split_vertically(bars_height);
        for (area, (title, measure)) in bars.split_evenly((rows, 2)).iter().zip(PANELS) {
            draw_title(area, title)?;
            draw_bars(area, report, measure)?;
        }
        draw_title(&curve, &format!("Server CPU per whole pairing as the store fills, {FILL_IN_FLIGHT} in flight"))?;
        draw_curve(&curve, report)?;
        root.present()?;
    }
    Ok(svg)
}

fn color(system: System) -> RGBColor {
    match system {
        System::Kindred => RGBColor(0x09, 0x69, 0xda),
        System::Baseline => RGBColor(0xe0, 0x8a, 0x1e),
        _ => RGBColor(0x9a, 0xa3, 0xad),
    }
}

fn label(anchor: HPos) -> TextStyle<'static> {
    ("sans-serif", 16).into_font().color(&INK).pos(Pos::new(anchor, VPos::Center))
}

fn draw_title(area: &Area<'_>, title: &str) -> anyhow::Result<()> {
    Ok(area.draw_text(title, &("sans-serif", 16, FontStyle::Bold).into_font().color(&INK), (14, 14))?)
}

fn draw_bars(area: &Area<'_>, report: &Report, measure: Measure) -> anyhow::Result<()> {
    let figure = |system| Some((system, measure.figure(report, system).ok()?));
    let figures: Vec<_> = System::ALL.into_iter().filter_map(figure).collect();
    let largest = figures.iter().map(|(_, figure)| figure.value).fold(f64::EPSILON, f64::max);
    let mut y = 48;
    if figures.is_empty() {
        area.draw_text("not measured", &label(HPos::Left), (BAR_LEFT, y))?;
    }
    for (system, figure) in figures {
        let right = BAR_LEFT + (figure.value / largest * BAR_LENGTH_MAX).ceil() as i32;
        let text = if matches!(measure, Measure::Sessions) { number(figure.value) } else { figure.text };
        area.draw_text(system.name(), &label(HPos::Right), (BAR_LEFT - 8, y))?;
        area.draw(&Rectangle::new([(BAR_LEFT, y - 8), (right, y + 8)], color(system).filled()))?;
        area.draw_text(&text, &label(HPos::Left), (right + 6, y))?;
        y += BAR_PITCH;
    }
    Ok(())
}

fn draw_curve(area: &Area<'_>, report: &Report) -> anyhow::Result<()> {
    let pairings_max = report.fill.iter().map(|step| step.pairings as f64).fold(1_000.0, f64::max);
    let us_max = report.fill.iter().map(|step| step.server_us).fold(100.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .margin(14)
        .margin_top(40)
        .margin_right(40)
        .x_label_area_size(42)
        .y_label_area_size(BAR_LEFT - 14)
        .build_cartesian_2d(0.0..pairings_max * 1.02, 0.0..us_max * 1.15)?;
    let whole = |value: &f64| kindred_process::output::thousands(value.round() as u64);
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .bold_line_style(GRID)
        .y_labels(5)
        .x_label_formatter(&whole)
        .y_label_formatter(&|us| whole(us) + " µs")
        .label_style(("sans-serif", 16).into_font().color(&INK))
        .x_desc("pairings in the store")
        .draw()?;
    for system in [System::Baseline, System::Kindred] {
        let steps = report.fill.iter().filter(|step| step.system == system);
        let points: Vec<_> = steps.map(|step| (step.pairings as f64, step.server_us)).collect();
        chart.draw_series(points.iter().map(|point| Circle::new(*point, 3, color(system).filled())))?;
        if let Some(last) = points.last() {
            let name = Text::new(system.name(), (0, -14), label(HPos::Center));
            chart.draw_series([EmptyElement::at(*last) + name])?;
        }
        chart.draw_series([PathElement::new(points, color(system).stroke_width(2))])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::results::Point;
    use crate::compare::results::tests::sample;

    #[test]
    fn plot_labels_bars_and_marks_missing_panels() {
        let mut report = Report::default();
        assert_eq!(render(&report).unwrap().matches("not measured").count(), PANELS.len());
        report.results.add(Point { workload: Workload::Link, in_flight: 64, system: System::Etcd }, sample(2e3, 45.0));
        let svg = render(&report).unwrap();
        assert!(svg.contains("2,000/s") && svg.contains("45.0 ms"), "{svg}");
        assert_eq!(svg.matches("not measured").count(), PANELS.len() - 2);
    }
}

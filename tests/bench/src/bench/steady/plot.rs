//! Plots latency over time and by percentile.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::{
    BLACK, ChartBuilder, Color as _, DrawingArea, IntoDrawingArea as _, LineSeries, PathElement,
    RGBColor, SVGBackend, SeriesLabelPosition, WHITE,
};

use super::Run;
use super::load::Latencies;

const COLORS: [RGBColor; 3] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0), BLACK];

pub(super) fn draw(path: &Path, runs: &[Run]) -> Result<()> {
    let page = SVGBackend::new(path, (960, 340)).into_drawing_area();
    page.fill(&WHITE)?;
    let (left, right) = page.split_horizontally(540);
    panel(
        &left,
        runs,
        ["Second", "p99 of each second, ms"],
        |x| format!("{x}"),
        |run| {
            (1..)
                .zip(&run.seconds)
                .map(|(n, it)| (f64::from(n), it.latencies.ms(0.99)))
                .collect()
        },
    )?;
    let quantile = |nines: f64| 1.0 - 0.1_f64.powf(nines);
    panel(
        &right,
        runs,
        ["Percentile", "End-to-end latency, ms"],
        |x| format!("{}", (1e4 * quantile(*x)).round() / 100.0),
        |run| {
            let all = Latencies::of(&run.seconds);
            (0..=80)
                .map(|n| f64::from(n) / 20.0)
                .map(|x| (x, all.ms(quantile(x))))
                .collect()
        },
    )?;
    Ok(page.present()?)
}

fn panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    runs: &[Run],
    [x_name, y_name]: [&str; 2],
    x_label: impl Fn(&f64) -> String,
    points: impl Fn(&Run) -> Vec<(f64, f64)>,
) -> Result<()> {
    let finite = |run| points(run).into_iter().filter(|it| it.1.is_finite());
    let (x_max, y_max) = runs
        .iter()
        .flat_map(finite)
        .fold((1.0, 1.0), |max, (x, y)| (x.max(max.0), y.max(max.1)));
    let mut chart = ChartBuilder::on(area)
        .margin(20)
        .x_label_area_size(40)
        .y_label_area_size(55)
        .build_cartesian_2d(0.0..x_max, 0.0..y_max * 1.2)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .label_style(("sans-serif", 16))
        .x_labels(7)
        .x_desc(x_name)
        .y_desc(y_name)
        .x_label_formatter(&x_label)
        .y_label_formatter(&f64::to_string)
        .draw()?;
    for (run, color) in runs.iter().zip(COLORS) {
        let style = color.stroke_width(2);
        chart
            .draw_series(LineSeries::new(finite(run), style))?
            .label(run.subject.label())
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }
    Ok(chart
        .configure_series_labels()
        .label_font(("sans-serif", 16))
        .position(SeriesLabelPosition::UpperLeft)
        .draw()?)
}

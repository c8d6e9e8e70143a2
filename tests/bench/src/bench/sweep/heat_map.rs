//! Draws the ratios of the sweep.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::{
    Color as _, IntoDrawingArea as _, RGBColor, Rectangle, SVGBackend, Text, TextStyle, WHITE,
};
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::grid::Grid;
use super::shape::{Column, Shape};

const LEFT: i32 = 190;
const TOP: i32 = 76;
const WIDTH: i32 = 56;
const HEIGHT: i32 = 26;
/// Between groups of columns.
const GAP: i32 = 8;
/// Orange and blue, which differ for color-blind readers too.
const SLOWER: RGBColor = RGBColor(230, 120, 30);
const FASTER: RGBColor = RGBColor(70, 150, 215);

pub(super) fn draw(path: &Path, grid: &Grid, peer: &str) -> Result<()> {
    let columns = Column::all();
    let groups: Vec<_> = columns
        .chunk_by(|a, b| a.headings().0 == b.headings().0)
        .collect();
    let shapes = Shape::all();
    let width = LEFT + WIDTH * i32::try_from(columns.len())? + GAP * i32::try_from(groups.len())?;
    let height = TOP + HEIGHT * i32::try_from(shapes.len())? + GAP;
    let page = SVGBackend::new(path, (width.try_into()?, height.try_into()?)).into_drawing_area();
    page.fill(&WHITE)?;
    let write = |text: &str, at, size: u32, anchor| {
        let style = TextStyle::from(("sans-serif", size)).pos(Pos::new(anchor, VPos::Center));
        page.draw(&Text::new(text.to_owned(), at, style))
    };
    let title = format!("Fencepost ÷ {peer}. Above 1, in blue, Fencepost is faster.");
    write(&title, (LEFT, 16), 19, HPos::Left)?;
    write(
        "batch x partitions",
        (LEFT - GAP, TOP - 12),
        15,
        HPos::Right,
    )?;
    let rows = || (TOP..).step_by(HEIGHT.unsigned_abs() as usize).zip(&shapes);
    for (y, shape) in rows() {
        let at = (LEFT - GAP, y + HEIGHT / 2);
        write(&shape.to_string(), at, 15, HPos::Right)?;
    }
    let mut x = LEFT;
    for group in groups {
        let middle = x + WIDTH * i32::try_from(group.len())? / 2;
        write(group[0].headings().0, (middle, TOP - 32), 16, HPos::Center)?;
        for &column in group {
            let middle = x + WIDTH / 2;
            write(column.headings().1, (middle, TOP - 12), 14, HPos::Center)?;
            for (y, shape) in rows() {
                let Some(ratio) = grid.cell(*shape, column).map(super::Cell::ratio) else {
                    continue;
                };
                // The full color stands for a factor of four.
                let color = if ratio < 1.0 { SLOWER } else { FASTER };
                let color = color.mix((ratio.log2().abs() / 2.0).min(1.0));
                let corners = [(x, y), (x + WIDTH - 1, y + HEIGHT - 1)];
                page.draw(&Rectangle::new(corners, color.filled()))?;
                let at = (middle, y + HEIGHT / 2);
                write(&format!("{ratio:.2}"), at, 15, HPos::Center)?;
            }
            x += WIDTH;
        }
        x += GAP;
    }
    Ok(page.present()?)
}

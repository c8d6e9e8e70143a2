//! The samples of the sweep, and the tables that they become.

use std::fmt;

use super::shape::{Column, Shape};
use crate::bench::results::{digits, table};
use crate::bench::standalone::report::spread;

/// One run of a cell on one broker.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// In MB/s. For a latency, its inverse.
    pub(super) rate: f64,
    /// The broker's CPU time per MB.
    pub(super) cpu_us: f64,
    /// Bytes read from journal files per byte delivered.
    pub(super) read_per_byte: Option<f64>,
}

/// How long it took to pack a topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packing {
    pub(super) seconds: f64,
    pub(super) megabytes: f64,
    pub(super) written_megabytes: f64,
}

#[derive(Debug)]
pub(super) struct Cell {
    pub(super) shape: Shape,
    pub(super) column: Column,
    pub(super) ours: Vec<Sample>,
    pub(super) theirs: Vec<Sample>,
}

impl Cell {
    pub(super) fn new(shape: Shape, column: Column) -> Self {
        Self {
            shape,
            column,
            ours: Vec::new(),
            theirs: Vec::new(),
        }
    }

    /// The median over neighboring runs.
    pub(super) fn ratio(&self) -> f64 {
        let pairs = self.ours.iter().zip(&self.theirs);
        spread(pairs.map(|(ours, theirs)| ours.rate / theirs.rate)).median
    }

    /// The medians of both brokers.
    fn both(&self, metric: impl Fn(&Sample) -> f64) -> String {
        let median = |all: &[Sample]| digits(spread(all.iter().map(&metric)).median);
        format!("{} / {}", median(&self.ours), median(&self.theirs))
    }

    fn rates(&self) -> String {
        match self.column {
            Column::Latency => self.both(|it| 1.0 / it.rate),
            _ => self.both(|it| it.rate),
        }
    }

    fn cpu(&self) -> Option<String> {
        (self.column != Column::Latency).then(|| self.both(|it| it.cpu_us))
    }

    fn read_per_byte(&self) -> Option<String> {
        let all: Option<Vec<_>> = self.ours.iter().map(|it| it.read_per_byte).collect();
        Some(digits(spread(all?).median))
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shape, column, .. } = self;
        write!(
            f,
            "{shape}; {column}: {:.2}, {}",
            self.ratio(),
            self.rates()
        )?;
        self.cpu().map_or(Ok(()), |it| write!(f, ", CPU {it}"))?;
        self.read_per_byte()
            .map_or(Ok(()), |it| write!(f, ", read {it}"))
    }
}

#[derive(Debug, Default)]
pub(super) struct Grid {
    pub(super) cells: Vec<Cell>,
    pub(super) packings: Vec<(Shape, Packing)>,
}

impl Grid {
    pub(super) fn cell(&self, shape: Shape, column: Column) -> Option<&Cell> {
        let mut cells = self.cells.iter();
        cells.find(|it| it.shape == shape && it.column == column)
    }

    /// The worst and the best cell of each group of columns.
    pub(super) fn extremes(&self) -> String {
        let group_of = |column| match column {
            Column::Produce | Column::Follow(_) => Some(0),
            Column::Replay { is_packed, .. } => Some(1 + usize::from(is_packed)),
            Column::Client(_) => Some(3),
            Column::Latency => None,
        };
        let groups = [
            "Produce and follow",
            "Replay before packing",
            "Replay after packing",
            "Replay by Java and librdkafka",
        ];
        let rows = groups.into_iter().enumerate().filter_map(|(group, name)| {
            let cells = self.cells.iter();
            let mut cells: Vec<_> = cells
                .filter(|it| group_of(it.column) == Some(group))
                .collect();
            cells.sort_by(|a, b| a.ratio().total_cmp(&b.ratio()));
            let named = |it: &&Cell| format!("{:.2} ({}; {})", it.ratio(), it.shape, it.column);
            let (worst, best) = cells.first().map(named).zip(cells.last().map(named))?;
            let median = spread(cells.iter().map(|it| it.ratio())).median;
            Some(vec![name.to_owned(), worst, format!("{median:.2}"), best])
        });
        table(
            &["÷ Kafka", "Worst", "Median", "Best"].map(str::to_owned),
            rows,
        )
    }

    pub(super) fn tables(&self) -> String {
        let packings = self.packings.iter().map(|(shape, it)| {
            let per_byte = it.written_megabytes / it.megabytes;
            let figures = [it.megabytes, it.seconds, per_byte].map(digits);
            [&[shape.to_string()][..], &figures].concat()
        });
        let head = ["Topic", "MB", "Seconds", "Bytes written per byte"].map(str::to_owned);
        format!(
            "MB/s, or the p99 in ms (Fencepost / Kafka):\n\n{}\n\
             Broker CPU time per MB, in µs:\n\n{}\n\
             Bytes read from files per byte delivered:\n\n{}\nPacking:\n\n{}",
            self.table(|it| Some(it.rates())),
            self.table(Cell::cpu),
            self.table(Cell::read_per_byte),
            table(&head, packings)
        )
    }

    /// Leaves out empty rows and columns.
    fn table(&self, text: fn(&Cell) -> Option<String>) -> String {
        let text = |shape, column| self.cell(shape, column).and_then(text);
        let mut shapes = Shape::all();
        let mut columns = Column::all();
        columns.retain(|column| shapes.iter().any(|it| text(*it, *column).is_some()));
        shapes.retain(|shape| columns.iter().any(|it| text(*shape, *it).is_some()));
        let mut head = vec!["Batch x partitions".to_owned()];
        head.extend(columns.iter().map(Column::to_string));
        let rows = shapes.into_iter().map(|shape| {
            let cells = columns
                .iter()
                .map(|it| text(shape, *it).unwrap_or_default());
            std::iter::once(shape.to_string()).chain(cells).collect()
        });
        table(&head, rows)
    }
}

#[test]
fn the_worst_cell_stands_beside_the_best() {
    let sample = |rate| Sample {
        rate,
        cpu_us: 1.0,
        read_per_byte: None,
    };
    let mut grid = Grid::default();
    for (shape, rate) in Shape::all().into_iter().zip([300.0, 50.0, 100.0]) {
        let mut cell = Cell::new(shape, Column::Produce);
        cell.ours.push(sample(rate));
        cell.theirs.push(sample(200.0));
        grid.cells.push(cell);
    }
    let expected = "| Produce and follow | 0.25 (1 kB x 16; produce with: 0 groups) | 0.50 | \
                    1.50 (1 kB x 1; produce with: 0 groups) |";
    assert_eq!(grid.extremes().lines().nth(2), Some(expected));
    assert!(grid.tables().contains("| 1 kB x 16 | 50.0 / 200 |"));
}

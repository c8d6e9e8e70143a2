//! The sweep: producing, following and replaying beside Kafka, over batch sizes and partitions.

mod grid;
mod heat_map;
mod runner;
pub(super) mod shape;

use anyhow::{Result, bail};

use self::grid::{Cell, Grid};
use self::runner::Runner;
use self::shape::{Column, Readers, Shape};
use super::subject::Subject;
use super::warm_up::warm_up;
use super::{Args, machine, progress, summary};
use blackbox::process::repository;

/// Options of the sweep.
#[derive(Debug, clap::Parser)]
pub(crate) struct Options {
    /// The size of each topic, in MB. Those with 1 kB batches are smaller.
    #[arg(long, default_value_t = 512)]
    megabytes: u64,
}

/// `--only` matches the names of the cells, such as "16 kB x 1000; replay from disk: all".
pub(super) fn measure(args: &Args, options: &Options) -> Result<String> {
    let [ours, peer, ..] = args.subjects[..] else {
        bail!("the sweep needs two subjects");
    };
    let names = |shape| {
        let columns = Column::all().into_iter();
        columns.map(move |column| cell_name(shape, column))
    };
    args.check_only(&Shape::all().into_iter().flat_map(names).collect::<Vec<_>>())?;
    let parent = args.data_dir()?;
    let dir = tempfile::tempdir_in(&parent)?;
    let megabytes = options.megabytes / if args.quick { 8 } else { 1 };
    let start = |subject| Runner::start(subject, dir.path(), megabytes, args.quick);
    let mut runners = [start(ours)?, start(peer)?];
    for runner in runners.iter_mut().filter(|_| !args.quick) {
        let is_cold = runner.subject().is_kafka();
        warm_up(is_cold, |_| runner.warm())?;
    }
    let mut grid = Grid::default();
    for shape in Shape::all() {
        row(args, shape, &mut runners, &mut grid)?;
    }
    let report = format!("{}\n{}", machine::describe(dir.path())?, grid.tables());
    let picture = if args.write {
        summary::write_into("docs/sweep.md", "sweep", &report)?;
        summary::write_into_docs("extremes", &grid.extremes())?;
        repository().join("docs/sweep.svg")
    } else {
        parent.join("sweep.svg")
    };
    heat_map::draw(&picture, &grid, peer.label())?;
    progress(&format!("wrote {}", picture.display()));
    Ok(format!("{report}\n{}", grid.extremes()))
}

fn cell_name(shape: Shape, column: Column) -> String {
    format!("{shape}; {column}")
}

fn row(args: &Args, shape: Shape, runners: &mut [Runner; 2], grid: &mut Grid) -> Result<()> {
    let mut columns = Column::all();
    columns.retain(|column| applies(shape, *column) && args.wants(&cell_name(shape, *column)));
    if columns.is_empty() {
        return Ok(());
    }
    // Packing and further writes cannot be undone.
    let is_packed = |it: &Column| {
        matches!(
            it,
            Column::Replay {
                is_packed: true,
                ..
            }
        )
    };
    let writes = |it: &Column| matches!(it, Column::Produce | Column::Follow(_));
    columns.sort_by_key(|it| (writes(it), is_packed(it)));
    runners.iter_mut().try_for_each(|it| it.fill(shape))?;
    let first_packed = columns.iter().copied().find(is_packed);
    for column in columns {
        if first_packed == Some(column) {
            for runner in runners.iter_mut() {
                if runner.subject() == Subject::Fencepost {
                    grid.packings.push((shape, runner.pack()?));
                }
            }
        }
        let runs = match column {
            Column::Replay { .. } => args.runs,
            _ => args.runs.div_ceil(3),
        };
        let mut cell = Cell::new(shape, column);
        for _ in 0..runs {
            cell.ours.push(runners[0].run(shape, column)?);
            cell.theirs.push(runners[1].run(shape, column)?);
        }
        progress(&cell.to_string());
        grid.cells.push(cell);
    }
    runners.iter_mut().try_for_each(Runner::clear)
}

fn applies(shape: Shape, column: Column) -> bool {
    match column {
        Column::Replay {
            readers, is_packed, ..
        } => Readers::of(shape).contains(&readers) && !(is_packed && shape.partitions == 1),
        Column::Client(_) | Column::Latency => !shape.is_transactional,
        Column::Produce | Column::Follow(_) => true,
    }
}

//! A Markdown table of medians and ranges.

use std::fmt::Write as _;
use std::path::Path;

use crate::bench::standalone::report::spread;
use anyhow::Result;

use super::{machine, progress};

#[derive(Default)]
pub(super) struct Table(String);

impl Table {
    /// Adds the median and the range of some runs.
    pub(super) fn add(&mut self, label: &str, values: Vec<f64>) -> Result<()> {
        let row = format!("| {label} | {} |", spread(values));
        progress(&row);
        Ok(writeln!(self.0, "{row}")?)
    }

    pub(super) fn measure(
        &mut self,
        label: &str,
        runs: usize,
        run: impl FnMut() -> Result<f64>,
    ) -> Result<()> {
        let values = std::iter::repeat_with(run).take(runs);
        self.add(label, values.collect::<Result<_>>()?)
    }

    /// Returns the table, preceded by a description of the machine and the file system of `dir`.
    pub(super) fn finish(self, dir: &Path) -> Result<String> {
        let machine = machine::describe(dir)?;
        Ok(format!(
            "{machine}\n| Measure | Median [range] |\n|---|---|\n{}",
            self.0
        ))
    }
}

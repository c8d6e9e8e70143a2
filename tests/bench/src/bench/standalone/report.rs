//! The statistics and Markdown that all benchmarks print.

use std::fmt;

/// The median and the range of some runs.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "the names say it")]
pub(crate) struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

/// Summarizes at least one value.
pub(crate) fn spread(values: impl IntoIterator<Item = f64>) -> Spread {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    Spread {
        min: values[0],
        median: values[last / 2].midpoint(values[last.div_ceil(2)]),
        max: values[last],
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, median, max } = *self;
        let n = usize::from(max < 1_000.0) + usize::from(max < 20.0);
        write!(f, "{median:.n$} [{min:.n$} to {max:.n$}]")
    }
}

/// Begins a table. `columns` are separated by `|`.
pub(super) fn header(columns: &str) {
    let rule = "---|".repeat(columns.split('|').count());
    println!("\n| {columns} |\n|{rule}");
}

#[test]
fn median_of_even_count_is_the_midpoint() {
    assert_eq!(
        spread([4.0, 1.0, 2.0, 3.0]).to_string(),
        "2.50 [1.00 to 4.00]"
    );
}

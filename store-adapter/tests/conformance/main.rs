//! Runs the conformance suite on every store of this crate. A *point* is a numbered guarantee in
//! `docs/store-conformance.md`. The result table has one row per test and one column per store.
//!
//! The usual libtest arguments apply. A filter matches a test's name or its label, such as
//! `12 killed_processes sled:`. Cases that an adapter omits are reported as ignored.
//!
//! `FENCEPOST_CONFORMANCE=full` runs the documented sizes, which take minutes and several gigabytes
//! of disk. Points with time limits then run last, one at a time.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "tests fail by panicking, and this one has no harness"
)]

mod adapters;
mod corruption;
mod counts;
mod failing;
mod faults;
mod kills;
mod opening;
mod process;
mod space;
mod speed;
mod stores;

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use libtest_mimic::{Arguments, Completion, Failed, FormatSetting, Trial};
use parking_lot::{Mutex, RwLock};
use store_adapter::conformance::{Harness, Run, is_full_size, points};
use tokio::runtime::Runtime;

use self::adapters::ADAPTERS;
use self::stores::Layout;

/// Tests slower than this print their duration.
const SLOW: Duration = Duration::from_secs(3);
/// Default for `--test-threads`.
const DEFAULT_THREADS: usize = 4;
/// Tests with time limits. At full size the limits are enforced, so these run last and alone.
const TIMED: [&str; 3] = ["a_thousand_logs", "opening_time", "speed"];
/// With `layout=kv`, these take minutes together. They need `--include-ignored` or the full size.
const SLOW_ON_KV: [&str; 4] = [
    "every_step_fails_once",
    "flips",
    "memory_after_many_batches",
    "space",
];
/// Name of the test that compares the suite with its documentation.
const DOCS_TEST: &str = "conformance::documentation";

/// One cell of the table.
struct Case {
    number: u8,
    name: &'static str,
    adapter: usize,
    /// `None` if the adapter omits this point.
    work: Option<Work>,
}

#[derive(Clone, Copy)]
enum Work {
    Suite(fn() -> Box<dyn Harness>, Run),
    Layout(Layout, LayoutTest),
}

/// A test that needs a directory, child processes or corrupt files.
type LayoutTest = fn(Layout) -> Pin<Box<dyn Future<Output = ()>>>;

/// The tests that need more than a harness: guarantee number, name, layouts and function.
fn layout_tests() -> Vec<(u8, &'static str, &'static [Layout], LayoutTest)> {
    macro_rules! points {
        ($($number:literal $module:ident::$name:ident $layouts:expr,)*) => {
            vec![$((
                $number,
                stringify!($name),
                $layouts,
                |layout| Box::pin($module::$name(layout)),
            )),*]
        };
    }
    const BOTH: &[Layout] = &[Layout::Journal, Layout::Kv];
    const KV: &[Layout] = &[Layout::Kv];
    points![
        0 opening::memory_after_many_batches BOTH,
        12 kills::killed_processes BOTH,
        14 corruption::cuts_and_losses KV,
        15 corruption::flips KV,
        17 failing::every_step_fails_once BOTH,
        17 faults::failing_syncs_and_a_full_disk KV,
        19 space::space BOTH,
        25 opening::a_thousand_logs BOTH,
        26 opening::a_second_process BOTH,
        27 opening::a_newer_format BOTH,
        28 opening::opening_time &[Layout::Journal],
        30 speed::speed &[Layout::Journal],
        31 faults::fenced_between_sync_and_response BOTH,
    ]
}

/// Results by row and column.
type Outcomes = BTreeMap<(u8, &'static str), Vec<Option<bool>>>;

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    // These go first because they take longest.
    for (number, name, layouts, run) in layout_tests() {
        for column in 0..ADAPTERS.len() {
            let mut layouts = layouts.iter().copied();
            let layout = layouts.find(|layout| adapters::column_of(*layout) == column);
            cases.push(Case {
                number,
                name,
                adapter: column,
                work: layout.map(|layout| Work::Layout(layout, run)),
            });
        }
    }
    for point in points() {
        for (column, adapter) in ADAPTERS.iter().enumerate() {
            let omitted = adapter.skipped_points.contains(&point.number)
                || adapter.skipped_tests.contains(&point.name);
            cases.push(Case {
                number: point.number,
                name: point.name,
                adapter: column,
                work: (!omitted).then_some(Work::Suite(adapter.harness, point.run)),
            });
        }
    }
    cases
}

impl Case {
    fn label(&self) -> String {
        format!(
            "{} {} {}",
            self.number, self.name, ADAPTERS[self.adapter].name
        )
    }

    /// The libtest name of this case.
    fn test_name(&self) -> String {
        let adapter = ADAPTERS[self.adapter].name;
        let words = adapter.split(|letter: char| !letter.is_ascii_alphanumeric());
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        format!("conformance::{}::{}", self.name, words.join("_"))
    }

    /// Whether the case has a time limit and must not run concurrently with others.
    fn is_timed(&self) -> bool {
        is_full_size() && TIMED.contains(&self.name)
    }

    fn into_trial(self, shared: Arc<Shared>) -> Trial {
        Trial::ignorable_test(self.test_name(), move || self.run(&shared))
    }

    fn run(&self, shared: &Shared) -> Result<Completion, Failed> {
        let Some(work) = self.work else {
            return Ok(Completion::ignored_with("does not apply to this store"));
        };
        let measures_memory = ["a_thousand_logs", "memory_after_many_batches"].contains(&self.name);
        if measures_memory && cfg!(not(target_os = "linux")) {
            return Ok(Completion::ignored_with("reads /proc"));
        }
        let is_kv = matches!(work, Work::Layout(Layout::Kv, _));
        if is_kv && SLOW_ON_KV.contains(&self.name) && !shared.runs_slow {
            return Ok(Completion::ignored_with("slow; stage store-matrix runs it"));
        }
        let _exclusive = self.is_timed().then(|| shared.machine.write());
        let _concurrent = (!self.is_timed()).then(|| shared.machine.read());
        let began = Instant::now();
        // A named thread makes the panic message identify the case.
        let passed = thread::scope(|scope| {
            let work = || match work {
                Work::Layout(layout, run) => shared.runtime.block_on(run(layout)),
                Work::Suite(harness, run) => shared.runtime.block_on(async {
                    let harness = harness();
                    run(&*harness).await;
                }),
            };
            let thread = thread::Builder::new().name(self.label());
            thread.spawn_scoped(scope, work).unwrap().join().is_ok()
        });
        let took = began.elapsed();
        if took > SLOW {
            println!("{}: {:.1} s", self.label(), took.as_secs_f64());
        }
        let mut outcomes = shared.outcomes.lock();
        let row = outcomes.entry((self.number, self.name)).or_default();
        row.resize(ADAPTERS.len(), None);
        row[self.adapter] = Some(passed);
        if passed {
            Ok(Completion::Completed)
        } else {
            Err(format!("thread '{}' panicked; see its message above", self.label()).into())
        }
    }
}

/// State shared by all cases.
struct Shared {
    /// Outlives each case, because tasks that a case leaves running may still use it.
    runtime: Runtime,
    /// Timed cases hold this lock exclusively; the others share it.
    machine: RwLock<()>,
    outcomes: Mutex<Outcomes>,
    runs_slow: bool,
}

fn main() -> ExitCode {
    if process::run_child() {
        return ExitCode::SUCCESS;
    }
    let (mut arguments, filters) = parse_arguments();
    let began = Instant::now();
    let shared = Arc::new(Shared {
        runtime: Runtime::new().unwrap(),
        machine: RwLock::default(),
        outcomes: Mutex::default(),
        runs_slow: arguments.include_ignored || is_full_size(),
    });
    let mut cases = cases();
    cases.sort_by_key(Case::is_timed);

    // libtest-mimic supports one filter and matches names only. Apply the filters here, and pass
    // it the exact names to skip.
    let mut tests = vec![(DOCS_TEST.to_owned(), String::new())];
    tests.extend(cases.iter().map(|case| (case.test_name(), case.label())));
    tests.retain(|(name, label)| !is_selected(&arguments, &filters, name, label));
    arguments.skip = tests.into_iter().map(|(name, _)| name).collect();
    arguments.exact = true;

    let mut trials = vec![Trial::test(DOCS_TEST, check_documentation)];
    trials.extend(
        cases
            .into_iter()
            .map(|case| case.into_trial(Arc::clone(&shared))),
    );
    let conclusion = libtest_mimic::run(&arguments, trials);

    let outcomes = shared.outcomes.lock();
    if !outcomes.is_empty() && arguments.format != Some(FormatSetting::Json) {
        print(&outcomes);
        print_totals(&outcomes, began.elapsed());
    }
    ExitCode::from(u8::from(conclusion.has_failed()))
}

/// Splits the command line into libtest options and any number of filters.
fn parse_arguments() -> (Arguments, Vec<String>) {
    const WITH_VALUE: [&str; 6] = [
        "--color",
        "--format",
        "--logfile",
        "--skip",
        "--test-threads",
        "-Z",
    ];
    let mut words = std::env::args();
    let mut options = Vec::from_iter(words.next());
    let mut filters = Vec::new();
    while let Some(word) = words.next() {
        if WITH_VALUE.contains(&word.as_str()) {
            options.push(word);
            options.extend(words.next());
        } else if !word.starts_with('-') {
            filters.push(word);
        } else if word != "--no-capture" {
            // libtest-mimic never captures output and accepts only the spelling `--nocapture`.
            options.push(word);
        }
    }
    let mut arguments = Arguments::from_iter(options);
    arguments.test_threads = Some(arguments.test_threads.unwrap_or(DEFAULT_THREADS).max(1));
    (arguments, filters)
}

fn is_selected(arguments: &Arguments, filters: &[String], name: &str, label: &str) -> bool {
    let matches = |filter: &String| {
        if arguments.exact {
            name == filter
        } else {
            name.contains(filter) || label.contains(filter)
        }
    };
    (filters.is_empty() || filters.iter().any(matches)) && !arguments.skip.iter().any(matches)
}

fn print_totals(outcomes: &Outcomes, took: Duration) {
    println!(
        "{} tests in {:.1} s{}: {} processes killed, {} brokers stopped, {} power cuts of \
         volumes in memory, {} flips and truncations, {} failed steps",
        outcomes.values().flatten().flatten().count(),
        took.as_secs_f64(),
        if is_full_size() { " at full size" } else { "" },
        counts::KILLS.get(),
        counts::STOPS.get(),
        counts::CUTS.get(),
        counts::FLIPS.get(),
        counts::FAULTS.get(),
    );
}

fn check_documentation() -> Result<(), Failed> {
    let problems = doc_mismatches();
    if problems.is_empty() {
        Ok(())
    } else {
        Err(format!("docs/store-conformance.md:\n{}", problems.join("\n")).into())
    }
}

/// Lists the differences between the documentation and this suite.
fn doc_mismatches() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let list = fs::read_to_string(root.join("../docs/store-conformance.md")).unwrap();
    let line_of = |number: u8| {
        let head = format!("| {number} |");
        list.lines().find(|line| line.starts_with(&head))
    };
    let mut wrong = Vec::new();
    for number in 1..=32 {
        if line_of(number).is_none() {
            wrong.push(format!("no point {number}"));
        }
    }
    for (number, name) in cases().iter().map(|case| (case.number, case.name)) {
        let place = if number == 0 {
            Some(&*list)
        } else {
            line_of(number)
        };
        if !place.is_some_and(|place| place.contains(&format!("`{name}`"))) {
            wrong.push(format!("point {number} does not name {name}"));
        }
    }
    // A test that the page lists with a file name must be defined in that file.
    for line in list.lines() {
        let words: Vec<&str> = line.split('`').collect();
        for pair in words.windows(2) {
            let file = pair[1].strip_prefix(" (").and_then(|rest| {
                let end = rest.find(".rs")?;
                Some(&rest[..end + 3])
            });
            if let Some(file) = file {
                let text = fs::read_to_string(root.join("tests").join(file)).unwrap_or_default();
                if !text.contains(&format!("fn {}(", pair[0])) {
                    wrong.push(format!("{file} has no {}", pair[0]));
                }
            }
        }
    }
    wrong
}

fn print(outcomes: &Outcomes) {
    let names: Vec<&str> = ADAPTERS.iter().map(|adapter| adapter.name).collect();
    println!("\n   {:<34} {}", "point", names.join(" | "));
    for ((number, name), cells) in outcomes {
        let shown: Vec<String> = names
            .iter()
            .zip(cells)
            .map(|(name, cell)| {
                let text = match cell {
                    Some(true) => "ok",
                    Some(false) => "FAILED",
                    None => "-",
                };
                format!("{text:<width$}", width = name.len())
            })
            .collect();
        let number = if *number == 0 {
            "  ".to_owned()
        } else {
            format!("{number:>2}")
        };
        println!("{number} {name:<34} {}", shown.join(" | "));
    }
}

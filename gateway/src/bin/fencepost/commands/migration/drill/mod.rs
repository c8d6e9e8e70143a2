//! `fencepost drill`: tests whether an application is exactly-once. It runs the application against
//! a temporary broker once per preset (a predefined fault scenario), and compares its output with
//! that of runs without faults.

mod input;
mod instances;
mod known_bugs;
mod output;
mod preset;
mod processes;
mod records;
mod run;
mod sink;
mod subscriptions;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};

use self::input::Input;
use self::output::{Compare, Output};
use self::preset::Preset;
use self::run::{Run, RunResult};
use super::report::{Level, Report, Reporting};
use super::{as_inconclusive, command_line, duration, pluralize, shell_words};
use crate::output::{Failure, print_diagnostic};
use crate::signals::SignalsWithHangUp;

/// Arguments of `fencepost drill`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Drill {
    /// Feed the lines of FILE to TOPIC; can be repeated [default: 1,000 JSON records in the topic
    /// input]
    #[arg(long, value_name = "TOPIC=FILE", value_parser = input::topic_and_file)]
    input: Vec<(String, PathBuf)>,
    /// Feed the records that `fencepost consume --json` wrote to FILE, with their topics, keys,
    /// headers and timestamps; can be repeated
    #[arg(long, value_name = "FILE")]
    records: Vec<PathBuf>,
    /// Text that separates the key from the value in each input line
    #[arg(short = 'K', long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    key_delimiter: Option<String>,
    /// Partitions of each topic
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    partitions: u16,
    /// Create this topic before the application starts; can be repeated
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Run only this preset; can be repeated [default: all]
    #[arg(long, value_name = "NAME", value_enum)]
    preset: Vec<Preset>,
    /// Seed for the default input, and for when the faults fire
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// What is compared: all output records, or the last one of each key
    #[arg(long, value_name = "WHAT", value_enum, default_value_t = Compare::All)]
    compare: Compare,
    /// Ignore this field of JSON output values, such as meta.time; can be repeated
    #[arg(long, value_name = "PATH")]
    ignore_json: Vec<String>,
    /// Shell command that prints an outside sink after each run; its lines count as output records
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Shell command that empties that sink before each run
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// Accept duplicated output records
    #[arg(long)]
    at_least_once: bool,
    /// How long the output must stay unchanged before a run is complete
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration)]
    quiet_time: Duration,
    /// How long the application may make no progress
    #[arg(long, value_name = "TIME", default_value = "90s", value_parser = duration)]
    stuck_after: Duration,
    #[command(flatten)]
    reporting: Reporting,
    /// The application. It gets KAFKA_BOOTSTRAP_SERVERS and DRILL_INSTANCE (0 or 1), which also
    /// replace {bootstrap} and {instance} in its arguments. {dir} is an empty directory
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl Drill {
    /// Runs the command.
    pub(crate) async fn run(self) -> Result<String, Failure> {
        self.reporting.clear_output()?;
        let mut signals =
            SignalsWithHangUp::new().map_err(|it| Failure::Inconclusive(it.to_string()))?;
        // Dropping a run kills its processes.
        let report = tokio::select! {
            report = Box::pin(self.run_all()) => report.map_err(as_inconclusive)?,
            signal = signals.next() => {
                return Err(Failure::Inconclusive(format!("ended by {signal}")));
            }
        };
        self.reporting.finish(report)
    }

    async fn run_all(&self) -> Result<Report, Failure> {
        let input = Input::read(self)?;
        let title = format!("fencepost drill -- {}", shell_words(&self.command));
        // The labels of the levels `Fail`, `Unknown`, `Note` and `Pass`.
        let mut report = Report::new(title, ["failed", "inconclusive", "skipped", "passed"]);
        let expected = match self.baseline(&input).await? {
            Ok(expected) => expected,
            Err(reason) => {
                report.add(Level::Unknown, "baseline", "output", reason);
                return Ok(report);
            }
        };
        let records = pluralize(expected.len(), "record");
        report.add(
            Level::Pass,
            "baseline",
            "output",
            format!("two runs gave the same {records}"),
        );
        let all = Preset::value_variants().iter().copied();
        let mut is_all_skipped = true;
        for preset in all.filter(|it| self.preset.is_empty() || self.preset.contains(it)) {
            let (level, detail) = self.run_preset(&input, preset, &expected).await?;
            is_all_skipped &= level == Level::Note;
            report.add(level, preset.name(), "output", detail);
        }
        if is_all_skipped {
            let reason = "every preset was skipped, so no fault was tested";
            report.add(Level::Unknown, "presets", "output", reason);
        }
        Ok(report)
    }

    async fn run_preset(
        &self,
        input: &Input,
        preset: Preset,
        expected: &Output,
    ) -> Result<(Level, String), Failure> {
        print_diagnostic(&format!("running {}", preset.name()));
        let result = Run::execute(self, input, Some(preset)).await?;
        // `compare` describes any difference. Its flag allows duplicates.
        let problem = match &result.output {
            // Nothing fails in this run, so a duplicate is an aborted record, not a retry.
            Ok(output) if preset == Preset::AbortedInput => {
                let advice = "Check that the consumer has isolation.level=read_committed";
                let difference = output.compare(expected, false);
                difference.map(|it| format!("{it}. {advice}"))
            }
            Ok(output) => output.compare(expected, self.at_least_once),
            Err(stuck) => Some(format!("stuck: {stuck}")),
        };
        // Correct output is not always a pass: the fault may never have fired.
        let (level, reason) =
            problem.map_or_else(|| result.verdict.clone(), |reason| (Level::Fail, reason));
        if matches!(level, Level::Pass | Level::Note) {
            return Ok((level, reason));
        }
        let (logs, repeat) = (result.keep_logs(), self.rerun_command(preset));
        Ok((level, format!("{reason}. {logs} Repeat with: {repeat}")))
    }

    /// The output that two runs without faults agree on, or why there is none.
    async fn baseline(&self, input: &Input) -> Result<Result<Output, String>, Failure> {
        let mut first: Option<Output> = None;
        loop {
            print_diagnostic(&"running without faults");
            let result: RunResult = Run::execute(self, input, None).await?;
            let reason = match (&result.output, &first) {
                (Err(stuck), _) => format!("stuck without any fault: {stuck}"),
                (Ok(output), _) if self.check.is_some() && !output.has_sink_lines => {
                    "the --check command printed nothing".to_owned()
                }
                (Ok(output), _) if output.len() == 0 => {
                    "the application wrote no output".to_owned()
                }
                (Ok(output), None) => {
                    first = Some(output.clone());
                    continue;
                }
                (Ok(output), Some(first)) => match output.compare(first, false) {
                    None => return Ok(result.output),
                    Some(reason) if self.check.is_some() && self.reset.is_none() => format!(
                        "two runs without faults differ ({reason}); empty the sink with --reset \
                         COMMAND, or try --ignore-json PATH"
                    ),
                    Some(reason) => format!(
                        "two runs without faults differ ({reason}); try --ignore-json PATH or \
                         --compare last-per-key"
                    ),
                },
            };
            return Ok(Err(format!("{reason}. {}", result.keep_logs())));
        }
    }

    /// This command line, for one preset only.
    fn rerun_command(&self, preset: Preset) -> String {
        let (mut args, mut words) = (command_line(), Vec::new());
        let replaced = ["--preset", "--seed", "--output"];
        while let Some(word) = args.next().filter(|word| word != "--") {
            if replaced.contains(&word.as_str()) {
                args.next();
            } else if !word
                .split_once('=')
                .is_some_and(|(flag, _)| replaced.contains(&flag))
            {
                words.push(word);
            }
        }
        let (words, command) = (shell_words(&words), shell_words(&self.command));
        format!(
            "{words} --preset {} --seed {} -- {command}",
            preset.name(),
            self.seed
        )
    }
}

//! `fencepost drill`: tests whether an application is exactly-once. It runs the application against
//! a temporary broker once per preset (a predefined fault scenario) and crash point, and compares
//! its output with that of runs without faults.

mod against;
mod crash;
mod cycle;
mod diagnosis;
mod input;
mod instances;
mod known_bugs;
mod output;
mod plan;
mod preset;
mod processes;
mod progress;
mod records;
mod run;
mod scale;
mod side;
mod sink;
mod tracer;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use gateway_client::ConnectOptions;
use gateway_client::retry::Retry;
use gateway_client::security::Security;
use gateway_commands::output::{Failure, Running, joined, print_diagnostic};
use gateway_commands::schemas::EncodeArgs;
use gateway_commands::signals::SignalsWithHangUp;
use store_adapter::runtime::Env;

use self::against::Against;
use self::input::Input;
use self::output::Compare;
use self::plan::Trial;
use self::preset::Preset;
use self::side::{Outcome, Side};
use super::report::{Level, Report, Reporting};
use super::{as_inconclusive, command_line, duration, shell_words};
use crate::broker::Broker;

/// Arguments of `fencepost drill`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags")]
pub struct Drill {
    /// Also run on this test cluster, through a proxy, and compare the two
    #[arg(long, value_name = "HOST:PORT")]
    against: Option<String>,
    /// Java or librdkafka properties file with TLS and SASL settings for that cluster, or with the
    /// settings of a schema registry
    #[arg(long, value_name = "FILE", value_parser = Security::read)]
    command_config: Option<Security>,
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
    #[command(flatten)]
    schemas: EncodeArgs,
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
    /// Try only the crash points of this step, such as EndTxn or Produce:TOPIC; can be repeated
    #[arg(long, value_name = "NAME")]
    step: Vec<String>,
    /// Do not try produce-error, because the application skips rejected records on purpose
    #[arg(long)]
    no_produce_errors: bool,
    /// How long a request or response is held [default: 1s more than the time between commits; at
    /// least 6s, and 11s for Produce and for responses]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    hold_time: Option<Duration>,
    /// Stop at the first failure
    #[arg(long)]
    fail_fast: bool,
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
    /// Fail, and not only warn, if a fault changes the order of a key's records
    #[arg(long)]
    check_order: bool,
    /// How long the output must stay unchanged before a run is complete [default: 3s; most crash
    /// points end as soon as the output is right]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    quiet_time: Option<Duration>,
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
    pub fn run(self, fencepost: &dyn Broker) -> Running<'_> {
        Box::pin(self.execute(fencepost))
    }

    async fn execute(self, fencepost: &dyn Broker) -> Result<String, Failure> {
        self.reporting.clear_output()?;
        let connect = ConnectOptions {
            bootstrap: None,
            security: self.command_config.clone(),
            timeout: None,
        };
        let registry = self.schemas.registry(&connect)?;
        if self.command_config.is_some() && self.against.is_none() && registry.is_none() {
            return Err(Failure::Usage(
                "--command-config needs --against or a schema registry".to_owned(),
            ));
        }
        if self.check_order && self.compare != Compare::All {
            return Err(Failure::Usage(
                "--check-order needs --compare all".to_owned(),
            ));
        }
        let input = Input::read(&self, &connect, registry)
            .await
            .map_err(as_inconclusive)?;
        let mut signals =
            SignalsWithHangUp::new().map_err(|it| Failure::Inconclusive(it.to_string()))?;
        let against = Against::open(&self).await.map_err(as_inconclusive)?;
        let runs = Box::pin(self.run_all(fencepost, &input, against.as_ref()));
        // Dropping a run kills its processes.
        let mut report = tokio::select! {
            report = runs => report.map_err(as_inconclusive),
            signal = signals.next() => Err(Failure::Inconclusive(format!("ended by {signal}"))),
        };
        if let Some(against) = &against {
            let interruption = async {
                // GNU timeout sends its signal twice: to the process, and to its group.
                let grace = Retry::new(&Env::real().clock, Duration::from_secs(1));
                loop {
                    let signal = signals.next().await;
                    if grace.is_expired() {
                        break signal;
                    }
                }
            };
            let cleaned = tokio::select! {
                cleaned = against.clean() => cleaned.map_err(|it| it.to_string()),
                signal = interruption => Err(format!("{signal} interrupted the clean-up")),
            };
            match (cleaned, &mut report) {
                (Ok(()), _) => {}
                (Err(reason), Ok(report)) => {
                    report.add(Level::Unknown, "cluster", "clean-up", reason);
                }
                (Err(reason), Err(_)) => print_diagnostic(&reason),
            }
        }
        self.reporting.finish(&report?)
    }

    async fn run_all(
        &self,
        fencepost: &dyn Broker,
        input: &Input,
        against: Option<&Against>,
    ) -> Result<Report, Failure> {
        let title = format!("fencepost drill -- {}", shell_words(&self.command));
        // The labels of the levels `Fail`, `Unknown`, `Note` and `Pass`.
        let mut report = Report::new(title, ["failed", "inconclusive", "skipped", "passed"]);
        // The other cluster goes first, so that a name that is taken there is reported early.
        let targets = against.map(Some).into_iter().chain([None]);
        let mut sides: Vec<_> = targets
            .map(|it| Side::new(self, fencepost, input, it))
            .collect();
        let mut outcomes = Vec::new();
        for side in &mut sides {
            outcomes.push(side.baseline().await?);
        }
        let keys = if against.is_some() {
            &["leftClusterId", "rightClusterId"][..]
        } else {
            &["clusterId"]
        };
        for (name, side) in keys.iter().zip(sides.iter().rev()) {
            report.add_property(name, &side.cluster_id);
        }
        self.add_row(&mut report, None, &outcomes);
        if outcomes.iter().any(|it| it.output.is_none()) {
            return Ok(report);
        }
        let mut cycle = Vec::new();
        for step in sides.iter().flat_map(|it| &it.cycle.steps) {
            if !cycle.contains(step) {
                cycle.push(step.clone());
            }
        }
        report.add_property("cycle", &joined(&cycle, ", "));
        let trials = self.plan(&cycle, &mut report);
        let mut is_all_skipped = true;
        for (trial, done) in trials.iter().zip(1..) {
            let name = format!("{trial} ({done} of {})", trials.len());
            outcomes.clear();
            for side in &sides {
                outcomes.push(side.run_trial(*trial, &name).await?);
            }
            let level = self.add_row(&mut report, Some(*trial), &outcomes);
            is_all_skipped &= level == Level::Note;
            if level == Level::Fail && self.fail_fast && done < trials.len() {
                let reason = format!(
                    "not tried, because of --fail-fast: {}",
                    joined(&trials[done..], ", ")
                );
                report.add(Level::Note, "presets", "output", reason);
                break;
            }
        }
        if is_all_skipped {
            let reason = "every preset was skipped, so no fault was tested";
            report.add(Level::Unknown, "presets", "output", reason);
        }
        Ok(report)
    }

    /// Reports a trial or, for `None`, the baseline. Returns the level of the worse side.
    fn add_row(
        &self,
        report: &mut Report,
        trial: Option<Trial<'_>>,
        outcomes: &[Outcome],
    ) -> Level {
        let subject = trial.map_or("baseline".to_owned(), |it| it.to_string());
        let repeat = |level| {
            let failed = trial.filter(|_| level <= Level::Unknown);
            failed
                .map(|it| format!(" Repeat with: {}", self.rerun_command(it)))
                .unwrap_or_default()
        };
        let ([other, own], Some(address)) = (outcomes, &self.against) else {
            report.add(
                outcomes[0].level,
                subject,
                "output",
                outcomes[0].detail.clone() + &repeat(outcomes[0].level),
            );
            return outcomes[0].level;
        };
        let outputs = other.output.as_ref().zip(own.output.as_ref());
        let difference = outputs.map(|(other, own)| other.compare(own, false));
        let (level, detail) = match &difference {
            Some(Some(difference)) if trial.is_none() => (
                Level::Fail,
                format!("the output on {address} differs from that on Fencepost: {difference}"),
            ),
            _ if own.detail == other.detail => (own.level, own.detail.clone()),
            _ => (own.level.min(other.level), {
                let [own, other] = [own, other].map(|it| it.detail.trim_end_matches('.'));
                format!("On Fencepost: {own}. On {address}: {other}.")
            }),
        };
        report.add(level, subject, "output", detail + &repeat(level));
        report.set_sides(
            level,
            [own.level, other.level],
            difference.map(|it| it.is_none()),
        );
        level
    }

    /// This command line, for one trial only.
    fn rerun_command(&self, trial: Trial<'_>) -> String {
        let (mut args, mut words) = (command_line(), Vec::new());
        let replaced = ["--preset", "--step", "--seed", "--output", "--format"];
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
        if let Some(step) = trial.step {
            words.extend(["--step".to_owned(), step.to_string()]);
        }
        let (words, command) = (shell_words(&words), shell_words(&self.command));
        format!(
            "{words} --preset {} --seed {} -- {command}",
            trial.preset.name(),
            self.seed
        )
    }
}

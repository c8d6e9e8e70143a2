//! The runs on one side of a drill, which is Fencepost or another cluster, and their verdicts.

use gateway_commands::output::{Failure, print_diagnostic};

use super::Drill;
use super::against::Against;
use super::input::Input;
use super::output::Output;
use super::preset::Preset;
use super::run::{Run, RunResult};
use crate::broker::Broker;
use crate::pluralize;
use crate::report::Level;

pub(super) struct Side<'a> {
    drill: &'a Drill,
    fencepost: &'a dyn Broker,
    input: &'a Input,
    against: Option<&'a Against>,
    /// The output without faults.
    expected: Output,
    pub(super) cluster_id: String,
}

pub(super) struct Outcome {
    pub(super) level: Level,
    pub(super) detail: String,
    /// `None` if there is none to compare.
    pub(super) output: Option<Output>,
}

impl<'a> Side<'a> {
    pub(super) fn new(
        drill: &'a Drill,
        fencepost: &'a dyn Broker,
        input: &'a Input,
        against: Option<&'a Against>,
    ) -> Self {
        Self {
            drill,
            fencepost,
            input,
            against,
            expected: Output::default(),
            cluster_id: String::new(),
        }
    }

    async fn run(&self, preset: Option<Preset>) -> Result<RunResult, Failure> {
        let name = preset.map_or("without faults".to_owned(), Preset::name);
        let place = self.against.map(|it| format!(" on {}", it.address));
        print_diagnostic(&format!("running {name}{}", place.unwrap_or_default()));
        Box::pin(Run::execute(
            self.drill,
            self.fencepost,
            self.input,
            preset,
            self.against,
        ))
        .await
    }

    pub(super) async fn run_preset(&self, preset: Preset) -> Result<Outcome, Failure> {
        if self.against.is_some() && preset.needs_broker() {
            let detail = "a proxy cannot cause this".to_owned();
            return Ok(Outcome {
                level: Level::Note,
                detail,
                output: None,
            });
        }
        let result = self.run(Some(preset)).await?;
        // `compare` describes any difference. Its flag allows duplicates.
        let problem = match &result.output {
            // Nothing fails in this run, so a duplicate is an aborted record, not a retry.
            Ok(output) if preset == Preset::AbortedInput => {
                let advice = "Check that the consumer has isolation.level=read_committed";
                let difference = output.compare(&self.expected, false);
                difference.map(|it| format!("{it}. {advice}"))
            }
            Ok(output) => output.compare(&self.expected, self.drill.at_least_once),
            Err(stuck) => Some(format!("stuck: {stuck}")),
        };
        // Correct output is not always a pass: the fault may never have fired.
        let (level, mut detail) =
            problem.map_or_else(|| result.verdict.clone(), |reason| (Level::Fail, reason));
        let output = result.output.clone().ok();
        if level <= Level::Unknown {
            detail = format!("{detail}. {}", result.keep_logs());
        }
        Ok(Outcome {
            level,
            detail,
            output,
        })
    }

    /// Finds the output that two runs without faults agree on.
    pub(super) async fn baseline(&mut self) -> Result<Outcome, Failure> {
        let mut first: Option<Output> = None;
        loop {
            let result = self.run(None).await?;
            self.cluster_id.clone_from(&result.cluster_id);
            let reason = match (&result.output, &first) {
                (Err(stuck), _) => format!("stuck without any fault: {stuck}"),
                (Ok(output), _) if self.drill.check.is_some() && !output.has_sink_lines => {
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
                    None => {
                        self.expected = output.clone();
                        let detail = format!(
                            "two runs gave the same {}",
                            pluralize(output.len(), "record")
                        );
                        return Ok(Outcome {
                            level: Level::Pass,
                            detail,
                            output: result.output.ok(),
                        });
                    }
                    Some(reason) if self.drill.check.is_some() && self.drill.reset.is_none() => {
                        format!(
                            "two runs without faults differ ({reason}); empty the sink with \
                             --reset COMMAND, or try --ignore-json PATH"
                        )
                    }
                    Some(reason) => format!(
                        "two runs without faults differ ({reason}); try --ignore-json PATH or \
                         --compare last-per-key"
                    ),
                },
            };
            let detail = format!("{reason}. {}", result.keep_logs());
            return Ok(Outcome {
                level: Level::Unknown,
                detail,
                output: None,
            });
        }
    }
}

//! The runs on one side of a drill, which is Fencepost or another cluster, and their verdicts.

use gateway_commands::output::{Failure, print_diagnostic};

use super::Drill;
use super::against::Against;
use super::cycle::{Cycle, Step};
use super::diagnosis::explain;
use super::input::Input;
use super::output::Output;
use super::plan::Trial;
use super::preset::{Preset, Verdict};
use super::run::{Run, RunResult, Scenario};
use super::tracer::Point;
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
    pub(super) cycle: Cycle,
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
            cycle: Cycle::default(),
            cluster_id: String::new(),
        }
    }

    async fn run(&self, scenario: &Scenario, name: &str) -> Result<RunResult, Failure> {
        let place = self.against.map(|it| format!(" on {}", it.address));
        print_diagnostic(&format!("running {name}{}", place.unwrap_or_default()));
        Box::pin(Run::execute(
            self.drill,
            self.fencepost,
            self.input,
            scenario,
            self.against,
            &self.expected,
        ))
        .await
    }

    /// If the step does not recur after startup, a second run takes its very first request.
    async fn run_point(
        &self,
        preset: Preset,
        step: &Step,
        name: &str,
    ) -> Result<RunResult, Failure> {
        let hold_time = self
            .drill
            .hold_time
            .unwrap_or(self.cycle.hold_time(step, preset));
        let times = if preset.kills_at_once() {
            self.cycle.kills(step)
        } else {
            1
        };
        let point = Point {
            preset,
            step: step.clone(),
            // The others would take twice as long.
            fires_at_start: preset.kills_at_once() || preset == Preset::ProduceError,
            skip: self.cycle.requests_to_skip(step, times, self.drill.seed),
            times,
            hold_time,
        };
        let is_untried = |it: &RunResult| it.verdict.level == Level::Note && it.output.is_ok();
        let mut result = self
            .run(&Scenario::Backlog(Some(point.clone())), name)
            .await?;
        if is_untried(&result) {
            let earliest = Point {
                fires_at_start: true,
                skip: 0,
                ..point
            };
            result = self.run(&Scenario::Backlog(Some(earliest)), name).await?;
        }
        if is_untried(&result) {
            let reason = "not tried: the cycle is not stable, and two runs did not have this step";
            result.verdict = Verdict::new(Level::Unknown, reason);
        } else if result.trace.fault_at == result.trace.first_cycle_at {
            result.verdict.detail += "; only the first cycle had this step";
        }
        if result.verdict.level == Level::Pass
            && matches!(preset, Preset::Hold | Preset::SlowResponse)
        {
            let detail = &mut result.verdict.detail;
            *detail = format!(
                "{detail}; the delay was {hold_time:?}, so a longer timeout of the application was \
                 not tested, and needs --hold-time"
            );
        }
        Ok(result)
    }

    /// `name` is for the progress message.
    pub(super) async fn run_trial(&self, trial: Trial<'_>, name: &str) -> Result<Outcome, Failure> {
        let skipped = |reason: &str| {
            Ok(Outcome {
                level: Level::Note,
                detail: reason.to_owned(),
                output: None,
            })
        };
        let Trial { preset, step } = trial;
        let result = match step {
            Some(step) if self.cycle.steps.contains(step) => {
                self.run_point(preset, step, name).await?
            }
            Some(_) => return skipped("the application does not send this request"),
            None if self.against.is_some() && preset.needs_broker() => {
                return skipped("a proxy cannot cause this");
            }
            None => self.run(&Scenario::Slices(Some(preset)), name).await?,
        };
        // Without a failure, a duplicate is an aborted record, not a retry.
        let allows_duplicates = self.drill.at_least_once && preset != Preset::AbortedInput;
        let problem = match &result.output {
            Ok(output) => output
                .compare(&self.expected, allows_duplicates)
                .map(|it| (it.to_string(), Some(it))),
            Err(stuck) => Some((format!("stuck: {stuck}"), None)),
        };
        let problem = problem.map(|(what, difference)| {
            let why = explain(preset, difference.as_ref(), &self.cycle, &result.trace);
            format!("{what}. {why}")
        });
        // Correct output is not always a pass: the fault may never have fired.
        let output = result.output.clone().ok();
        let reordering = output.as_ref().and_then(|it| it.reordering(&self.expected));
        let Verdict { level, mut detail } = match (problem, reordering) {
            (Some(reason), _) => Verdict::new(Level::Fail, reason),
            (None, Some(reason)) if self.drill.check_order => Verdict::new(Level::Fail, reason),
            (None, Some(reason)) => {
                let warning = format!("warning: {reason}; --check-order makes that a failure");
                print_diagnostic(&warning);
                let Verdict { level, detail } = &result.verdict;
                Verdict::new(*level, format!("{detail}; {warning}"))
            }
            (None, None) => result.verdict.clone(),
        };
        if level <= Level::Unknown {
            detail = format!("{detail}. {}", result.keep_logs());
        }
        Ok(Outcome {
            level,
            detail,
            output,
        })
    }

    /// Finds the output that two runs without faults agree on, and the application's cycle.
    pub(super) async fn baseline(&mut self) -> Result<Outcome, Failure> {
        let mut first: Option<Output> = None;
        loop {
            let scenario = if first.is_some() && self.drill.presets().any(Preset::has_steps) {
                Scenario::Backlog(None)
            } else {
                Scenario::Slices(None)
            };
            let result = self.run(&scenario, "without faults").await?;
            self.cycle.learn(&result.trace.events);
            self.cluster_id.clone_from(&result.cluster_id);
            let reason = match (&result.output, &first) {
                (Err(stuck), _) if result.is_one_behind => format!(
                    "{stuck}. Likely mistake: the application commits the offset of the last \
                     record that it processed, not of the next one, so each restart repeats a \
                     record"
                ),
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
                        if self.expected.keep_order_of(first) || !self.drill.check_order {
                            let records = pluralize(output.len(), "record");
                            return Ok(Outcome {
                                level: Level::Pass,
                                detail: format!("two runs gave the same {records}"),
                                output: result.output.ok(),
                            });
                        }
                        "--check-order needs a key with several records, in a topic that has the \
                         same order in two runs without faults"
                            .to_owned()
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
            let level = if result.is_one_behind {
                Level::Fail
            } else {
                Level::Unknown
            };
            let detail = format!("{reason}. {}", result.keep_logs());
            return Ok(Outcome {
                level,
                detail,
                output: None,
            });
        }
    }
}

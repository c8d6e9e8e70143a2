//! The `fencepost` command: it parses its arguments, then runs the broker (`serve`) or one of the
//! `commands`.

mod arguments;
mod client;
mod commands;
#[cfg(test)]
mod docs;
mod output;
mod serve;
mod signals;

use std::future::Future;
use std::process::ExitCode;

use clap::Parser;
use futures_util::FutureExt as _;

use arguments::{Arguments, Command};
use output::Failure;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if let Some(why) = arguments::unknown_command().or_else(arguments::two_targets) {
        return output::finish(Err(Failure::Usage(why)));
    }
    // Wrong arguments end the process here, with code 2.
    match Arguments::parse().command() {
        Command::Serve(serve) => serve::run(&serve),
        Command::CheckConfig(check) => output::finish(check.run()),
        Command::Completions(completions) => output::finish(Ok(completions.script())),
        Command::Config(config) => output::finish(config.run()),
        Command::Consume(consume) => ask(consume.run()),
        Command::Demo(demo) => output::finish(demo.run()),
        Command::Doctor(doctor) => ask(doctor.run()),
        Command::Group(group) => ask(group.run()),
        Command::Health(health) => ask(health.run()),
        Command::Produce(produce) => ask(produce.run()),
        Command::Store(store) => ask(store.run()),
        Command::Topic(topic) => ask(topic.run()),
        Command::Txn(txn) => ask(txn.run()),
        Command::Acl(acl) => ask(acl.run()),
        Command::User(user) => ask(user.run()),
        Command::Assess(assess) => ask(assess.run()),
        Command::Drill(drill) => ask(drill.run()),
        Command::Fault(fault) => ask(fault.run()),
        Command::Mirror(mirror) => ask(mirror.run()),
        Command::Verify(verify) => ask(verify.run()),
        Command::Volume(volume) => output::finish(volume.run()),
    }
}

/// Runs a command that sends requests to a broker.
fn ask(answer: impl Future<Output = Result<String, Failure>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let outcome = match runtime {
        // Boxed, or each command would be compiled for both of tokio's schedulers.
        Ok(runtime) => runtime.block_on(answer.boxed_local()),
        Err(error) => Err(Failure::Refused(format!(
            "failed to start the async runtime: {error}"
        ))),
    };
    output::finish(outcome)
}

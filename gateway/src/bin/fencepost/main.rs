//! The `fencepost` command: it parses its arguments, then runs the broker (`serve`) or one of the
//! `commands`. Each module imports only from those below it; a test enforces that.
//!
//! | module | holds |
//! |---|---|
//! | `docs` | the test that writes `docs/command-line.md` |
//! | `arguments` | the list of commands |
//! | `habits` | the spellings of kcat, rpk and Kafka's tools |
//! | `commands` | those that need the broker's code |
//! | `serve` | the broker's process: its log, banner and signals |
//! | `sources` | flags, environment and file, merged into settings |

mod arguments;
mod commands;
#[cfg(test)]
mod docs;
mod habits;
mod serve;
mod sources;

use std::process::ExitCode;

use clap::CommandFactory;
use gateway_commands::output::{self, Failure, Format, Running};

use self::arguments::{Arguments, Command};
use self::commands::migration::ThisBroker;

#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    store_adapter::runtime::on_thread_failure(exit_without_thread);
    let command = match Arguments::from_command_line() {
        Ok(arguments) => arguments.command(),
        Err(failure) => return output::finish(Err(failure)),
    };
    match command {
        Command::Serve(serve) if serve.check_config => output::finish(
            commands::configuration::check(&serve.sources, Format::Table),
        ),
        Command::Serve(serve) => serve::run(&serve),
        Command::CheckConfig(check) => output::finish(check.run()),
        Command::Completions(completions) => output::finish(Ok(
            completions.script(<Arguments as CommandFactory>::command())
        )),
        Command::Config(config) => output::finish(config.run()),
        Command::Console(console) => output::finish(console.run()),
        Command::Consume(consume) => run_async(consume.run()),
        Command::Demo(demo) => output::finish(demo.run()),
        Command::Doctor(doctor) => run_async(Box::pin(doctor.run())),
        Command::Group(group) => run_async(group.run()),
        Command::Health(health) => run_async(Box::pin(health.run())),
        Command::Open(open) => output::finish(open.run()),
        Command::Produce(produce) => run_async(produce.run()),
        Command::Proxy(proxy) => output::finish(proxy.run()),
        Command::Store(store) => run_threaded(Box::pin(store.run())),
        #[cfg(feature = "postgres")]
        Command::Table(table) => run_async(table.run(commands::store::location::parse_server)),
        Command::Topic(topic) => run_async(topic.run()),
        Command::Txn(txn) => run_async(Box::pin(txn.run())),
        Command::Acl(acl) => run_async(acl.run()),
        Command::User(user) => run_async(user.run()),
        Command::Assess(assess) => run_async(assess.run(&ThisBroker)),
        Command::Drill(drill) => run_async(drill.run(&ThisBroker)),
        Command::Cluster(cluster) => run_async(Box::pin(cluster.run())),
        Command::Fault(fault) => run_async(Box::pin(fault.run())),
        Command::Mirror(mirror) => run_async(mirror.run(&ThisBroker)),
        Command::Verify(verify) => run_async(verify.run()),
        Command::Volume(volume) => run_threaded(Box::pin(volume.run())),
    }
}

/// Ends the process, which would otherwise run on without one of its tasks. A broker recovers from
/// this as from any crash.
fn exit_without_thread(name: &str, error: &std::io::Error) {
    let reason = format!(
        "failed to start thread {name}: {error}; exiting. Raise the limit on address space \
         (ulimit -v, LimitAS) or on threads (ulimit -u, TasksMax, pids.max)"
    );
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{reason}");
    } else {
        output::print_diagnostic(&reason);
    }
    std::process::exit(1);
}

/// Runs an async command on a single-threaded runtime, and prints its outcome.
fn run_async(command: Running<'_>) -> ExitCode {
    run_then(command, drop)
}

/// An interrupted command goes on on its own thread, where a timer would panic without the runtime.
fn run_threaded(command: Running<'_>) -> ExitCode {
    run_then(command, std::mem::forget)
}

fn run_then(command: Running<'_>, dispose: fn(tokio::runtime::Runtime)) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let outcome = match runtime {
        Ok(runtime) => {
            let outcome = runtime.block_on(command);
            dispose(runtime);
            outcome
        }
        Err(error) => Err(Failure::Rejected(format!(
            "failed to start the async runtime: {error}"
        ))),
    };
    output::finish(outcome)
}

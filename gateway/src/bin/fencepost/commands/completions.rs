//! `fencepost completions`: shell completion scripts.

use clap::Args;
use clap_complete::Shell;

#[derive(Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate the script for
    #[arg(value_enum, value_name = "SHELL")]
    shell: Shell,
}

impl Completions {
    /// Returns the completion script.
    pub(crate) fn script(&self, mut command: clap::Command) -> String {
        let name = command.get_name().to_owned();
        // `generate` panics on a write error such as a closed pipe, so it writes to a buffer.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        String::from_utf8_lossy(&script).into_owned()
    }
}

//! The same as `bench inspector`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("inspector")
}

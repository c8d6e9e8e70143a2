//! The same as `bench state`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("state")
}

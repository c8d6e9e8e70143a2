//! The same as `bench proxy`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("proxy")
}

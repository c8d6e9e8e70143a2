//! The same as `bench share`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("share")
}

//! The same as `bench quotas`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("quotas")
}

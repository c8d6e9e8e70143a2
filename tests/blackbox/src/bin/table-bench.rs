//! The same as `bench tables`.

fn main() -> anyhow::Result<()> {
    blackbox::bench::run_as("tables")
}

//! Fetching the jars of Apache Kafka, once per cache.

use std::fs::{File, create_dir_all, remove_dir_all};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::process::{cache_dir, repository};

/// Version of Apache Kafka in `tests/oracle/pom.xml`.
pub const KAFKA_VERSION: &str = "4.4.0";
/// `connectors.version` in that file. The connectors do not run on the jars of [`KAFKA_VERSION`].
const CONNECT_VERSION: &str = "4.3.1";

/// The class path of a node and its tools. The first call for a cache runs `mvn`, and a file lock
/// serializes concurrent processes.
pub fn class_path() -> Result<String> {
    release_class_path(KAFKA_VERSION)
}

/// The class path of Kafka Connect and its connectors.
pub fn connect_class_path() -> Result<String> {
    release_class_path(CONNECT_VERSION)
}

/// The class path of any release.
pub(super) fn release_class_path(version: &str) -> Result<String> {
    let cache = cache_dir();
    create_dir_all(&cache).with_context(|| cache.display().to_string())?;
    let lock = File::create(cache.join("kafka.lock"))?;
    lock.lock().context("lock of the cache")?;
    let jars = cache.join(format!("kafka-{version}"));
    let pom = repository().join(match version {
        KAFKA_VERSION | CONNECT_VERSION => "tests/oracle/pom.xml",
        _ => "tests/oracle/broker.xml",
    });
    let wanted = std::fs::read(&pom).with_context(|| pom.display().to_string())?;
    let complete = jars.join("complete");
    if std::fs::read(&complete).is_ok_and(|has| has == wanted) {
        return Ok(format!("{}/*", jars.display()));
    }
    if jars.exists() {
        remove_dir_all(&jars).with_context(|| jars.display().to_string())?;
    }
    let output = Command::new("mvn")
        .arg("-q")
        .arg("-f")
        .arg(pom)
        .arg(format!("-Dkafka.version={version}"))
        .args(["dependency:copy-dependencies", "-DincludeScope=runtime"])
        .arg(format!("-DoutputDirectory={}", jars.display()))
        .output()
        .context("mvn (Maven) is needed to fetch Apache Kafka")?;
    if !output.status.success() {
        let (out, err) = (&output.stdout, &output.stderr);
        bail!(
            "mvn: {}{}",
            String::from_utf8_lossy(out),
            String::from_utf8_lossy(err)
        );
    }
    std::fs::write(&complete, wanted)?;
    Ok(format!("{}/*", jars.display()))
}

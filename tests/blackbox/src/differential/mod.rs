//! The differential runner: runs the same raw scripts against Apache Kafka and Fencepost, and
//! compares every field of every response.
//!
//! Each script, or vector, covers one scenario and sends its requests one by one. Responses are
//! decoded and flattened, with placeholders for IDs, ports and times ([`fields`]). A script's
//! literal expectations describe Kafka: a failed one is a script error on Kafka, and a difference
//! on Fencepost. `tests/differential/known.toml` lists the known differences. The run fails if an
//! unlisted difference appears or a listed one disappears.

mod fields;
mod known;
mod play;
mod side;
mod vectors;

use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};

pub use known::{Known, load};
pub use play::Play;
pub use side::Side;
pub use vectors::ALL;

use side::Setting;

/// A named script.
#[derive(Debug, Clone, Copy)]
pub struct Vector {
    /// Its name, such as `I01`.
    pub id: &'static str,
    /// The broker configuration that it needs.
    setting: Setting,
    script: play::Script,
    /// Runs after the broker was killed and restarted.
    after_kill: Option<play::Script>,
}

/// How the two brokers differ on a vector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The vector.
    pub vector: &'static str,
    /// The distinct fields that differ, without list indexes.
    pub fields: Vec<String>,
    /// One line per difference.
    pub details: String,
}

/// Runs the vectors against fresh brokers of both kinds and returns the differences in order.
///
/// # Errors
/// If a broker does not start, a script fails, or Apache Kafka does not meet a script's
/// expectations.
pub async fn run(vectors: &[Vector]) -> Result<Vec<Difference>> {
    let mut differences = Vec::new();
    let mut script_errors = Vec::new();
    for setting in Setting::ALL {
        let selected: Vec<Vector> = vectors
            .iter()
            .filter(|vector| vector.setting == setting)
            .copied()
            .collect();
        if selected.is_empty() {
            continue;
        }
        let kafka = tokio::spawn(play_all(setting, true, selected.clone()));
        let ours = play_all(setting, false, selected.clone()).await?;
        let kafka = kafka.await??;
        for ((vector, kafka), ours) in selected.iter().zip(kafka).zip(ours) {
            for missed in &kafka.failed_expectations {
                script_errors.push(format!("{}: {missed}", vector.id));
            }
            differences.extend(compare(vector.id, &kafka, &ours));
        }
    }
    ensure!(
        script_errors.is_empty(),
        "Apache Kafka does otherwise than the scripts say:\n{}",
        script_errors.join("\n")
    );
    Ok(differences)
}

async fn play_all(
    setting: Setting,
    is_kafka: bool,
    vectors: Vec<Vector>,
) -> Result<Vec<play::Transcript>> {
    let start = move || Side::start(setting, is_kafka);
    let mut side = tokio::task::spawn_blocking(start).await??;
    let (name, address) = (side.name(), side.address());
    let mut plays = Vec::new();
    for vector in &vectors {
        let mut play = Play::new(&address, vector.id).await?;
        let played = (vector.script)(&mut play).await;
        played.with_context(|| format!("{} on {name}", vector.id))?;
        plays.push(play);
    }
    if vectors.iter().any(|vector| vector.after_kill.is_some()) {
        let kill = move || side.kill_and_restart().map(|()| side);
        side = tokio::task::spawn_blocking(kill).await??;
        for (vector, play) in vectors.iter().zip(&mut plays) {
            if let Some(script) = vector.after_kill {
                play.reconnect(1).await?;
                let played = script(play).await;
                played.with_context(|| format!("{} on {name}, after the kill", vector.id))?;
            }
        }
    }
    drop(side);
    Ok(plays.into_iter().map(Play::into_transcript).collect())
}

fn compare(
    vector: &'static str,
    kafka: &play::Transcript,
    ours: &play::Transcript,
) -> Option<Difference> {
    let mut fields = Vec::new();
    let mut details = String::new();
    let count = kafka.steps.len().max(ours.steps.len());
    for number in 0..count {
        let (a, b) = (kafka.steps.get(number), ours.steps.get(number));
        let what = a.or(b).map_or("", |step| &step.what);
        let (Some(a), Some(b)) = (a, b) else {
            fields.push(what.to_owned());
            writeln!(details, "  step {number} {what}: one of both has it").ok();
            continue;
        };
        for (path, kafka, ours) in fields::differing(&a.lines, &b.lines) {
            let field = format!("{what} {}", fields::without_indexes(&path));
            let field = field.trim_end().to_owned();
            if !fields.contains(&field) {
                fields.push(field);
            }
            let side = |value: Option<String>| value.unwrap_or_else(|| "nothing".to_owned());
            let (kafka, ours) = (side(kafka), side(ours));
            let at = if path.is_empty() { "" } else { " " };
            // Writing to a string cannot fail.
            writeln!(
                details,
                "  step {number} {what}{at}{path}: Kafka {kafka}, ours {ours}"
            )
            .ok();
        }
    }
    for missed in &ours.failed_expectations {
        writeln!(details, "  {missed}").ok();
    }
    if fields.is_empty() && !ours.failed_expectations.is_empty() {
        fields.push("expected".to_owned());
    }
    (!fields.is_empty()).then_some(Difference {
        vector,
        fields,
        details,
    })
}

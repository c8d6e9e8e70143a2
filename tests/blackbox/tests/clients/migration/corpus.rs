//! Scores `fencepost drill` on the applications of `tests/clients/corpus`.

use blackbox::migration::command;
use blackbox::oracle::class_path;
use blackbox::process::{cache_dir, repository};
use parking_lot::Mutex;
use serde::Deserialize;

/// A drill mostly waits.
const CONCURRENT_DRILLS: usize = 10;
/// The applications of the short form. They include each language.
const SAMPLE: [&str; 9] = [
    "manual-commit",
    "go-transact-session",
    "commit-before-produce",
    "ignore-delivery-errors",
    "transaction-per-topic",
    "totals-in-memory",
    "sink-increment",
    "java-abort-no-rewind",
    "go-offsets-after-transaction",
];

#[derive(Deserialize)]
struct Corpus {
    application: Vec<Application>,
}

#[derive(Deserialize)]
struct Application {
    name: String,
    mistake: Option<String>,
    #[serde(default)]
    flags: Vec<String>,
    command: Vec<String>,
}

fn applications() -> Vec<Application> {
    let text = std::fs::read_to_string(repository().join("tests/clients/corpus/corpus.toml"));
    toml::from_str::<Corpus>(&text.unwrap())
        .unwrap()
        .application
}

impl Application {
    /// The drill's output, as an error if its verdict is wrong.
    fn drill(&self, flags: &str) -> Result<String, String> {
        let (clients, logs) = (
            cache_dir().join("clients").display().to_string(),
            tempfile::tempdir().unwrap(),
        );
        let jars = class_path().unwrap();
        let expand = |word: &String| {
            word.replace("{python}", &format!("{clients}/venv/bin/python"))
                .replace("{go}", &format!("{clients}/corpus/go"))
                .replace("{classpath}", &format!("{jars}:{clients}/corpus"))
        };
        let output = command(&format!("drill --fail-fast {flags}"))
            .args(self.flags.iter().map(expand))
            .arg("--")
            .args(self.command.iter().map(expand))
            .current_dir(repository().join("tests/clients/corpus"))
            .env("TMPDIR", logs.path())
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        // A faulty application must fail by its output, not because the machine is slow.
        let is_right = match self.mistake {
            Some(_) => output.status.code() == Some(1) && text.contains(", such as"),
            None => output.status.success(),
        };
        if is_right {
            Ok(text)
        } else {
            Err(format!("{}:\n{text}", self.name))
        }
    }
}

#[test]
#[ignore = "stage drill: needs Python, Java and Go clients"]
fn every_faulty_application_fails_and_every_correct_one_passes() {
    let (faulty, correct): (Vec<_>, Vec<_>) = applications()
        .into_iter()
        .partition(|it| it.mistake.is_some());
    assert!(faulty.len() >= 20 && correct.len() >= 6);
    // The correct ones take longest.
    let (chosen, others): (Vec<_>, Vec<_>) = correct
        .iter()
        .chain(&faulty)
        .partition(|it| blackbox::scaled(SAMPLE.contains(&&*it.name), true));
    assert!(chosen.len() >= SAMPLE.len());
    for application in others {
        blackbox::skip_case(&application.name);
    }
    let queue = Mutex::new(chosen.into_iter());
    let wrong = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENT_DRILLS {
            scope.spawn(|| {
                for application in std::iter::from_fn(|| queue.lock().next()) {
                    let verdict = application.drill("");
                    wrong.lock().extend(verdict.err());
                }
            });
        }
    });
    let wrong = wrong.into_inner();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
#[ignore = "stage exactly-once: needs librdkafka"]
fn each_kind_of_crash_point_finds_lost_records() {
    for (name, flags, part) in [
        (
            "commit-before-produce",
            "kill-before",
            "before their output is stored. Last requests",
        ),
        (
            "sink-commit-first",
            "kill-after",
            "--step OffsetCommit:corpus --preset kill-after",
        ),
        (
            "await-only-enqueue",
            "hold --hold-time 2s --step Produce:output",
            "it was held: OffsetCommit",
        ),
        (
            "ignore-delivery-errors",
            "produce-error",
            "pass --no-produce-errors",
        ),
    ] {
        let application = applications()
            .into_iter()
            .find(|it| it.name == name)
            .unwrap();
        let text = application
            .drill(&format!("--quiet-time 300ms --preset {flags}"))
            .unwrap();
        assert!(
            text.contains("lost, such as") && text.contains(part),
            "{text}"
        );
    }
}

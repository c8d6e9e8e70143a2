//! The clients' own test suites, unmodified, against Fencepost.
//!
//! Tests that must pass are listed by name, and skipped tests with their reason. A suite fails if
//! it runs fewer tests than are listed, or unlisted ones.
//! `scripts/setup-clients.sh` installs the suites; `tests/blackbox/tests/clients/suites.rs` runs
//! them; `docs/compatibility.md` shows the skipped tests and the last results.

pub mod franz_go;
pub mod kafka_python;
pub mod kafka_tests;
pub mod kafka_tools;
pub mod librdkafka;
pub mod page;
pub mod platformatic;
pub mod quixstreams;
pub mod results;
mod run;
pub mod rust_rdkafka;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};

/// A client's test suite, with the tests that must pass.
#[derive(Debug, Clone, Copy)]
pub struct Suite {
    /// Its name in files.
    pub id: &'static str,
    /// The client.
    pub client: &'static str,
    /// The client's version.
    pub version: &'static str,
    /// Which tests of the client.
    pub description: &'static str,
    /// Settings of the gateway that all of its tests share.
    pub settings: &'static [&'static str],
    /// A sentence for the compatibility page, such as the additional settings of some tests.
    pub note: &'static str,
    /// Names of the tests that must pass.
    pub tests: fn() -> Vec<&'static str>,
    /// The tests that are excluded or skip themselves, with the reason.
    pub skipped: &'static [(&'static str, &'static str)],
    /// Runs it.
    pub run: fn() -> anyhow::Result<Outcome>,
}

/// The setting that enables ACLs.
const AUTHORIZER: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
/// Keeps resources without ACLs open to the suites' anonymous clients.
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found=true";

/// All suites, in the order of the page.
pub const ALL: [Suite; 10] = [
    kafka_tools::SUITE,
    librdkafka::SUITE,
    librdkafka::CONSUMER_SUITE,
    librdkafka::SHARE_SUITE,
    rust_rdkafka::SUITE,
    franz_go::SUITE,
    franz_go::SHARE_SUITE,
    kafka_python::SUITE,
    quixstreams::SUITE,
    platformatic::SUITE,
];

/// The results of a run, by test name.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// Passed.
    pub passed: BTreeSet<String>,
    /// Skipped themselves.
    pub skipped: BTreeSet<String>,
    /// Failed, with the tail of their output.
    pub failed: BTreeMap<String, String>,
}

impl Outcome {
    /// Merges the outcome of another part of the suite.
    pub(crate) fn add(&mut self, other: Self) {
        self.passed.extend(other.passed);
        self.skipped.extend(other.skipped);
        self.failed.extend(other.failed);
    }
}

impl Suite {
    /// Runs the suite and checks the outcome. A successful result is saved for the page.
    ///
    /// # Errors
    /// If a runtime is missing, or [`Suite::mismatches`] finds a mismatch.
    pub fn check(&self) -> anyhow::Result<Outcome> {
        let outcome = (self.run)().with_context(|| format!("{} {}", self.client, self.version))?;
        let mismatches = self.mismatches(&outcome);
        if mismatches.is_empty() {
            results::write(self, &outcome)?;
            return Ok(outcome);
        }
        bail!(
            "{} {}:\n{}",
            self.client,
            self.version,
            mismatches.join("\n")
        );
    }

    /// How an outcome differs from the lists: tests that failed, did not run, were skipped
    /// unexpectedly, or are not listed.
    pub fn mismatches(&self, outcome: &Outcome) -> Vec<String> {
        let listed: BTreeSet<&str> = (self.tests)().into_iter().collect();
        let known = |name: &str| self.skipped.iter().any(|(skipped, _)| *skipped == name);
        let mut mismatches = Vec::new();
        for (name, output) in &outcome.failed {
            mismatches.push(format!("{name} failed:\n{output}"));
        }
        for name in &listed {
            let ran = outcome.passed.contains(*name) || outcome.failed.contains_key(*name);
            if !ran {
                mismatches.push(format!("{name} did not run"));
            }
        }
        for name in &outcome.skipped {
            if !known(name) {
                mismatches.push(format!("{name} skipped itself, which no list expects"));
            }
        }
        for name in &outcome.passed {
            if !listed.contains(name.as_str()) {
                mismatches.push(format!("{name} passed and is not listed"));
            }
        }
        mismatches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUITE: Suite = Suite {
        id: "some",
        client: "some client",
        version: "1",
        description: "everything",
        settings: &[],
        note: "",
        tests: || vec!["one", "two"],
        skipped: &[("three", "there is no three")],
        run: || Ok(Outcome::default()),
    };

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn listed_tests_must_run_and_pass() {
        let good = Outcome {
            passed: names(&["one", "two"]),
            skipped: names(&["three"]),
            failed: BTreeMap::new(),
        };
        assert_eq!(SUITE.mismatches(&good), Vec::<String>::new());

        let fewer = Outcome {
            passed: names(&["one"]),
            ..good.clone()
        };
        assert_eq!(SUITE.mismatches(&fewer), ["two did not run"]);

        let mut broken = fewer.clone();
        broken.failed.insert("two".to_owned(), "why".to_owned());
        assert_eq!(SUITE.mismatches(&broken), ["two failed:\nwhy"]);

        let skips = Outcome {
            passed: names(&["one"]),
            skipped: names(&["two", "three"]),
            failed: BTreeMap::new(),
        };
        let expected = [
            "two did not run",
            "two skipped itself, which no list expects",
        ];
        assert_eq!(SUITE.mismatches(&skips), expected);

        let more = Outcome {
            passed: names(&["one", "two", "four"]),
            ..good
        };
        assert_eq!(SUITE.mismatches(&more), ["four passed and is not listed"]);
    }

    #[test]
    fn nothing_is_listed_twice() {
        let mut ids = BTreeSet::new();
        for suite in ALL {
            assert!(ids.insert(suite.id), "{}", suite.id);
            let tests = (suite.tests)();
            let skipped = suite.skipped.iter().map(|(name, _)| *name);
            let all: Vec<&str> = tests.into_iter().chain(skipped).collect();
            let distinct: BTreeSet<&str> = all.iter().copied().collect();
            assert_eq!(all.len(), distinct.len(), "{}", suite.id);
        }
    }
}

//! The wire protocol scripts on Apache Kafka and on Fencepost: the differences are exactly
//! those of `tests/differential/known.toml`. Needs Java and Maven.

use blackbox::differential::{ALL, load, run};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stage kafka: needs a JVM"]
async fn the_differences_are_exactly_the_known_ones() {
    let known = load().unwrap();
    let found = run(ALL).await.unwrap();
    let vector_ids: Vec<&str> = ALL.iter().map(|vector| vector.id).collect();
    let complaints = known.mismatches(&vector_ids, &found);
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

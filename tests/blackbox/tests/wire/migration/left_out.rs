//! The migration commands name what they leave out.

use blackbox::migration::{expect, expect_text};
use blackbox::raw::group;
use blackbox::secured::Secured;

use super::{Node, source_and_target};

#[tokio::test]
async fn every_report_names_the_topics_and_groups_that_it_skips() {
    let (source, target, mirror, verify) = source_and_target();
    source.run("topic create t other __connect_offsets -p 1", "");
    source.run("produce __connect_offsets", "a\n");
    source.commit("elsewhere", "other", 0).await;
    source.commit("unwanted", "t", 0).await;
    let parts = [
        "by default: topics __connect_offsets (name one",
        "by a filter: topics other",
        "by a filter: groups unwanted",
        "by default: groups elsewhere",
        "as unsupported",
    ];
    for command in [&format!("assess {}", source.address), &mirror, &verify] {
        expect_text(
            0,
            &format!("{command} --topics .* --exclude-topics other --exclude-groups un.*"),
            &parts,
        );
    }
    for format in ["json", "junit", "html"] {
        expect_text(
            1,
            &format!("{verify} --format {format}"),
            &["__connect_offsets"],
        );
    }
    expect(0, &format!("{mirror} --detach --topics .*,__.*"));
    assert_eq!(target.read("__connect_offsets", "read_committed"), "0:a,");
    let back = format!(
        "mirror --back --quiet-time 0 --from {} --to {}",
        target.address, source.address
    );
    expect_text(
        0,
        &back,
        &[parts[0], "as unsupported: topics __fencepost_cut_over"],
    );
}

#[test]
fn a_topic_that_acls_hide_is_inconclusive_until_it_is_excluded() {
    let (mut source, target) = (Node::start(), Node::start());
    let secured =
        Secured::new(&["SASL_PLAINTEXT"], &["ann"]).with("allow.everyone.if.no.acl.found", "true");
    source.restart_with(secured.overrides());
    blackbox::migration::check_hidden_topic(&source.address, &secured, &target.address);
}

#[tokio::test]
async fn a_cut_over_reports_uncommitted_readers_and_earlier_copies() {
    let (source, target, mirror, _) = source_and_target();
    source.run("topic create t", "");
    group::join(&mut source.connect().await, "new", "", "t", 60_000)
        .await
        .unwrap();
    expect_text(
        0,
        &format!("{mirror} --promote --dry-run"),
        &["group new has members on the source"],
    );
    expect(1, &format!("{mirror} --promote --strict"));
    expect(0, &format!("{mirror} --detach"));
    let force = format!(
        "mirror --to {} --promote --force --format jsonl",
        target.address
    );
    expect_text(
        0,
        &force,
        &[r#""state":"detached""#, "no records or group offsets"],
    );
    // The stored form, and that of release 0.2.0.
    for (records, state) in [
        ("t:[3]\nt/promoted:[3]\nt/detached:[]", "promoted"),
        ("t:[4]\nt/detached:[4]\nt/promoted:[]", "detached"),
        ("t:[5]", "already-writable"),
    ] {
        target.run("produce __fencepost_cut_over -K :", records);
        expect_text(0, &force, &[&format!(r#""state":"{state}""#)]);
    }
}

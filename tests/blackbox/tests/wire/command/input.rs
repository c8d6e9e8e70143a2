//! Files and arguments as people really write them.

use std::process::Command;

use blackbox::gatewayproc::binary;
use blackbox::process::free_port;
use blackbox::raw::group;

use super::{CommandOutput, command, fencepost, run, write};
use crate::kit::Target;

async fn with_file(target: &Target, verb: &str, args: &str, content: &str) -> CommandOutput {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    let mut args: Vec<&str> = args.split(' ').collect();
    args.push(file.path().to_str().unwrap());
    fencepost(target, verb, &args).await
}

#[tokio::test]
async fn a_plan_is_applied_whole_or_not_at_all() {
    let target = Target::shared();
    let mut client = target.with_topic("rs", 2).await;
    write(&mut client, "rs", 0, &["v"; 9]).await;
    let reset = async |content| {
        with_file(
            &target,
            "group",
            "reset-offsets plan --execute --from-file",
            content,
        )
        .await
    };
    for (content, code, why) in [
        ("rs,1,1,200\nrs,0,4\n", 2, "line 1"),
        ("other,rs,0,5\n", 1, "no rows for group plan"),
        ("", 1, "no rows for group plan"),
        ("rs,0,5\nrs,7,5\n", 1, "rs-7"),
    ] {
        let error = reset(content).await.failed(code);
        assert!(error.contains(why), "{content:?}: {error}");
    }
    assert_eq!(
        group::committed(&mut client, "plan", "rs", 2)
            .await
            .unwrap(),
        [-1, -1]
    );
    for (content, offset) in [
        ("\u{feff}rs,0,5\r\n", 5),
        ("TOPIC,PARTITION,OFFSET\nrs,0,6\n", 6),
        ("rs;0;7\n", 7),
        ("rs,0,99999\n", 9),
    ] {
        let output = reset(content).await;
        assert_eq!(
            output.err.contains("99999 is out of range for rs-0"),
            offset == 9,
            "{output:?}"
        );
        output.ok();
        assert_eq!(
            group::committed(&mut client, "plan", "rs", 1)
                .await
                .unwrap(),
            [offset]
        );
    }
}

#[tokio::test]
async fn a_plan_with_a_missing_or_active_group_changes_nothing() {
    let target = Target::start(&[]);
    let mut client = target.with_topic("t", 1).await;
    write(&mut client, "t", 0, &["v"; 9]).await;
    for name in ["billing", "busy"] {
        group::await_coordinator(&mut client, name).await.unwrap();
        let committed = group::commit(&mut client, name, ("", -1), "t", &[(0, 1)]);
        committed.await.unwrap();
    }
    let joined = group::join(&mut client, "busy", "", "t", 600_000).await;
    assert_eq!(joined.unwrap().error_code, 0);
    let reset = "reset-offsets --all-groups --execute --from-file";
    for (plan, why) in [
        ("billing,t,0,5\nnew,t,0,5\n", "group new does not exist"),
        ("billing,t,0,5\nbusy,t,0,5\n", "group busy in state"),
    ] {
        let error = with_file(&target, "group", reset, plan).await.failed(1);
        assert!(error.contains(why), "{error}");
        let committed = group::committed(&mut client, "billing", "t", 1).await;
        assert_eq!(committed.unwrap(), [1]);
    }
}

#[tokio::test]
async fn a_reset_that_selects_nothing_fails() {
    let target = Target::shared();
    let mut client = target.with_topic("rs-none", 2).await;
    write(&mut client, "rs-none", 0, &["v"; 9]).await;
    let typo = ["reset-offsets", "none", "--all-topics", "--to-earliest"];
    let error = fencepost(&target, "group", &typo).await.failed(1);
    assert!(error.contains("group none does not exist"), "{error}");
    let reset = async |scope| {
        let arguments = format!("reset-offsets none {scope} --execute --from-file");
        with_file(&target, "group", &arguments, "rs-none,0,5").await
    };
    let error = reset("--topic rs-none:1").await.failed(1);
    assert!(error.contains("matches --topic"), "{error}");
    // The rows apply even where the group has no offset yet.
    reset("--all-topics").await.ok();
    let committed = group::committed(&mut client, "none", "rs-none", 1).await;
    assert_eq!(committed.unwrap(), [5]);
}

#[tokio::test]
async fn a_byte_order_mark_is_stripped() {
    let target = Target::shared();
    drop(target.with_topic("bom", 1).await);
    run(
        command(&target, "produce", &["bom"]),
        "\u{feff}a\r\n\nb\r\n",
    )
    .await
    .ok();
    let sizes = fencepost(
        &target,
        "consume",
        &["bom", "-o", "beginning", "-e", "-f", "%s|"],
    )
    .await;
    assert_eq!(sizes.ok(), "a\r||b\r|");
    let json = "\u{feff}{\"partitions\":[{\"topic\":\"bom\",\"partition\":0,\"offset\":2}]}";
    let output = with_file(
        &target,
        "topic",
        "delete-records --dry-run --format json --offset-json-file",
        json,
    )
    .await;
    assert_eq!(output.rows()[0]["lowWatermark"], 2);
}

#[tokio::test]
async fn a_bootstrap_list_works_with_spaces_and_its_first_broker_down() {
    let target = Target::shared();
    drop(target.with_topic("listed", 1).await);
    let down = free_port().unwrap();
    let list = format!("127.0.0.1:{}, {}", down.number(), target.address());
    let mut command = Command::new(binary().unwrap());
    command.args(["topic", "list", "--timeout", "60000", "-b", &list]);
    assert!(run(command, "").await.ok().contains("listed"));
}

#[tokio::test]
async fn control_characters_in_names_are_escaped() {
    let target = Target::start(&[("logging.format", "pretty")]);
    drop(target.with_topic("escaped", 1).await);
    run(
        command(&target, "produce", &["escaped", "--txn", "a\u{1b}[31m\nb"]),
        "x",
    )
    .await
    .ok();
    let listed = fencepost(&target, "txn", &["list"]).await.ok();
    assert!(
        listed.contains(r"a\u{1b}[31m\nb") && listed.lines().count() == 2,
        "{listed:?}"
    );
    let missing = fencepost(&target, "txn", &["describe", "--transactional-id", "c\nd"]).await;
    assert_eq!(missing.failed(1).lines().count(), 1);
}

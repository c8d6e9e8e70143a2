//! The outcomes of hanging transactions, and findings that a view must not hide.

use std::process::Command;

use blackbox::gatewayproc::Gateway;
use blackbox::migration::{expect, expect_text};
use blackbox::raw::route::Role;
use blackbox::raw::txn;
use serde_json::json;

use super::{Console, UNVERIFIED, pluck};

impl Console {
    /// Runs a script in the parent of the data directory, while the broker is stopped.
    fn while_stopped(&mut self, script: &str) {
        self.gateway.stop().unwrap();
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&self.dir)
                .status()
                .unwrap()
                .success()
        );
        self.gateway.restart().unwrap();
        self.admin = self.gateway.admin_address();
    }

    fn txn(&self, arguments: &str) -> String {
        format!(
            "txn -b {} {arguments} --admin {}",
            self.gateway.address(),
            self.admin
        )
    }
}

#[tokio::test]
async fn a_proven_commit_gets_its_marker_and_is_aborted_only_by_force() {
    let mut site = Console::start(&[]).await;
    let (ids, mut sessions) = (
        ["route", "command", "forced", "forced-route", "undone"],
        Vec::new(),
    );
    for id in ids {
        sessions.push(site.open_txn(id, &format!("k={id}")).await);
    }
    site.while_stopped("cp -a data old");
    for (id, session) in ids.into_iter().zip(&sessions) {
        site.end(id, *session, id != "undone").await;
    }
    // Everything but the coordinator's state is restored from a backup.
    site.while_stopped(
        "rm -r old/__cluster/txn_*; mv data/__cluster/txn_* old/__cluster; \
         rm -r data; mv old data",
    );
    let open = site.json("topics/t/partitions/0/lso")["openTransactions"].take();
    let results = pluck(&pluck(&open, "outcome"), "result");
    assert_eq!(
        results,
        json!([
            "committed",
            "committed",
            "committed",
            "committed",
            "aborted"
        ]),
        "{open}"
    );
    let post = |offset: usize, action: &str, status| {
        let path = format!(
            "topics/t/partitions/0/producers/{}/{action}",
            sessions[offset].0
        );
        site.post(&path, json!({ "startOffset": offset }), status)
    };
    let txn = |verb: &str, offset: i64| {
        site.txn(&format!(
            "{verb} --topic t --partition 0 --start-offset {offset}"
        ))
    };
    assert!(
        !site
            .json("stuck?min_age_ms=0&omit_outcomes")
            .to_string()
            .contains("abort")
    );
    post(0, "abort", 409);
    let form = format!(
        "/ui/abort-hanging?topic=t&partition=0&producer_id={}&start_offset=0",
        sessions[0].0
    );
    let page = site.submit(&form, "reason=r&accepted=unknown").body;
    assert!(page.contains("Override the failed check"), "{page}");
    assert_eq!(post(0, "commit?dry_run=true", 200)["commits"]["records"], 1);
    post(0, "commit", 200);
    post(0, "commit", 412);
    expect_text(1, &txn("abort", 1), &["the transaction committed"]);
    let coordinator = &mut site.connect(Role::Txn("command")).await;
    let next = crate::txn_apis::new_session(coordinator, "command").await;
    coordinator
        .call(&txn::add_request("command", next, "t", 0), 3)
        .await
        .unwrap();
    let stuck = site.json("stuck?min_age_ms=0&transactional_id=command");
    assert!(
        !stuck["findings"][0]["remedies"]
            .to_string()
            .contains("abort"),
        "{stuck}"
    );
    site.post("transactions/command/abort", json!({}), 409);
    site.post(
        "transactions/command/abort?force=true&dry_run=true",
        json!({}),
        200,
    );
    expect(0, &txn("commit", 1));
    site.post("transactions/command/abort", json!({}), 200);
    let by_id = format!(
        "abort --topic t --partition 0 --producer-epoch 0 --coordinator-epoch 0 \
         --producer-id {}",
        sessions[2].0
    );
    expect_text(1, &site.txn(&by_id), &["the transaction committed"]);
    expect(0, &txn("abort --force", 2));
    post(3, "abort?force=true", 200);
    post(4, "commit", 409);
    post(4, "abort", 200);
    let (pid, epoch) = site.open_txn("sink", "k=sink").await;
    let commit = site.txn(&format!(
        "commit --transactional-id sink --producer-id {pid} --producer-epoch {epoch}"
    ));
    expect(0, &format!("{commit} --dry-run"));
    assert_eq!(site.json("transactions/sink")["state"], "Ongoing");
    expect(0, &commit);
    site.await_text("/api/v1/transactions/sink", "CompleteCommit");
    let read = site.gateway.command(
        "consume t -o beginning -e -f %s, --isolation read_committed",
        "",
    );
    assert_eq!(read.unwrap(), "route,command,sink,");
    let actions = pluck(&site.json("audit")["entries"], "action");
    for action in [
        "commit-hanging",
        "commit-hanging-dry-run",
        "abort-hanging-forced",
        "kafka-marker",
    ] {
        assert!(
            actions.as_array().unwrap().contains(&json!(action)),
            "{actions}"
        );
    }
}

#[tokio::test]
async fn every_broker_proves_that_a_late_write_aborted() {
    let mut site = Console::start_cluster(&[UNVERIFIED]).await;
    for id in ["a", "b", "c", "d"] {
        let coordinator = &mut site.connect(Role::Txn(id)).await;
        let session = crate::txn_apis::new_session(coordinator, id).await;
        for partition in [0, 1] {
            coordinator
                .call(&txn::add_request(id, session, "t", partition), 3)
                .await
                .unwrap();
        }
        coordinator
            .call(&txn::end_request(id, session, false), 3)
            .await
            .unwrap();
        site.await_response(&format!("/api/v1/transactions/{id}"), |it| {
            it.json()["state"] == "CompleteAbort"
        });
        site.write_with_version(9, id, session, (0, "k=late")).await;
    }
    for admin in [&site.gateway, &site.peers[0], &site.peers[1]].map(Gateway::admin_address) {
        site.admin = admin;
        site.await_response("/api/v1/hanging", |it| {
            ["t-1 has its abort marker", r#""result":"aborted""#]
                .map(|text| it.body.matches(text).count())
                == [4, 4]
        });
    }
}

#[tokio::test]
async fn a_transaction_whose_records_were_deleted_is_listed() {
    let mut site = Console::start(&[UNVERIFIED]).await;
    site.write_with_version(9, "x", (7, 0), (0, "k=late")).await;
    site.commit("g", 1).await;
    site.gateway
        .command(
            "topic delete-records t -p 0 --before 1 --allow-unstable",
            "",
        )
        .unwrap();
    for path in ["hanging", "stuck?min_age_ms=0&group=g"] {
        assert_eq!(
            pluck(&site.json(path)["findings"], "cause"),
            json!(["hanging"])
        );
    }
}

#[tokio::test]
async fn a_group_finds_its_transaction_behind_a_hundred_older_ones() {
    let mut site = Console::start(&[UNVERIFIED]).await;
    for pid in 0..110 {
        site.write_with_version(9, "x", (pid, 0), (1, "k=other"))
            .await;
    }
    let session = site.open_txn("newest", "a=1 b=2 c=3").await;
    site.stage("newest", session, "staged").await;
    site.commit("past", 1).await;
    for (group, is_past) in [("past", json!(true)), ("staged", json!(null))] {
        let findings = site.json(&format!("stuck?min_age_ms=0&group={group}"))["findings"].take();
        assert_eq!(pluck(&findings, "transactionalId"), json!(["newest"]));
        assert_eq!(findings[0]["groups"][0]["pastLastStable"], is_past);
    }
}

#[tokio::test]
async fn a_lag_of_markers_is_not_a_waiting_record() {
    let mut site = Console::start(&[]).await;
    let session = site.open_txn("x", "a=1").await;
    site.end("x", session, true).await;
    site.commit("behind", 0).await;
    site.commit("done", 1).await;
    for is_polled in [false, true] {
        if is_polled {
            site.inspect(&site.gateway.address(), "");
        }
        site.await_text("/ui/groups/done", "no record is waiting");
        let groups = site.json("groups")["groups"].take();
        assert_eq!(pluck(&groups, "lag"), json!([2, 1]));
        assert_eq!(pluck(&groups, "onlyMarkersLeft"), json!([null, true]));
    }
}

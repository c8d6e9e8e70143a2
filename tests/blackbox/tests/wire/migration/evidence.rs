//! The checks before irreversible actions, and what moves with the topics.

use std::time::Duration;

use blackbox::migration::{command, expect, expect_text};
use blackbox::producer::{Producer, block_on};
use blackbox::raw::txn::Dialect;
use blackbox::secured::Secured;
use blackbox::wallclock::{eventually, now, pause};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiKey, ApiVersionsRequest, CreateTopicsRequest,
    DescribeLogDirsRequest, DescribeTransactionsRequest, ListTransactionsRequest, MetadataRequest,
};

use super::proxy::Proxy;
use super::sources::proxied;
use super::{Node, source_and_target};

/// Runs one transaction of an application, which is also the name of its group.
fn process(node: &Node, app: &str, (input, offset): (&str, i64), outputs: &[&str]) {
    let mut producer = Producer::new(&node.address, app, outputs[0], Dialect::V2);
    for topic in outputs {
        producer.switch_to(topic);
        producer.send("k=v");
    }
    producer.stage(app, input, offset);
    producer.commit().unwrap();
    // This waits for the markers.
    Producer::new(&node.address, app, input, Dialect::V2);
}

fn clients(node: &Node) -> String {
    format!("--clients http://{}", node.gateway.admin_address())
}

#[test]
fn a_pipeline_moves_stage_by_stage_and_never_half_a_stage() {
    let (source, target, mirror, _) = source_and_target();
    source.run("topic create orders invoices ledger mails -p 1", "");
    source.run("produce orders", "a\nb\n");
    process(&source, "billing", ("orders", 1), &["invoices", "ledger"]);
    process(&source, "mailer", ("invoices", 1), &["mails"]);
    let sets = [
        "--topics invoices,ledger: transactional ID billing writes invoices, ledger as group",
        "--topics mails: transactional ID mailer",
    ];
    expect_text(
        0,
        &format!("assess {} {}", source.address, clients(&source)),
        &sets,
    );
    expect_text(
        0,
        &format!("assess {}", source.address),
        &["--clients can replace that"],
    );

    let promote = format!("{mirror} --promote --strict {}", clients(&source));
    let split = "writes invoices and also ledger, which would stay behind";
    expect_text(
        1,
        &format!("{promote} --topics invoices"),
        &[split, "ID billing", "--allow-split"],
    );
    let missing = "uses group billing, which reads orders; the target lacks that topic";
    expect_text(
        1,
        &format!("{promote} --topics invoices,ledger"),
        &[missing],
    );
    assert!(!target.run("topic list", "").contains("invoices"));
    let excluded = "--topics invoices --groups mailer --exclude-producers bill.* --dry-run";
    expect_text(0, &format!("{promote} {excluded}"), &["would-promote"]);
    expect(0, &mirror);
    let upstream = format!("{promote} --topics invoices,ledger --dry-run");
    expect_text(0, &upstream, &["move mails before you start it"]);
    expect(0, &format!("{promote} --topics mails"));
    expect_text(
        0,
        &format!("{promote} --topics invoices --allow-split"),
        &[split],
    );
    // That repairs the split.
    expect(0, &format!("{promote} --topics ledger,orders"));

    process(&target, "billing", ("orders", 2), &["invoices", "ledger"]);
    let from = &target.address;
    let to = &source.address;
    let back = format!("mirror --back --from {from} --to {to} --quiet-time 0 --strict");
    let back = format!("{back} {}", clients(&target));
    expect_text(1, &format!("{back} --topics invoices,orders"), &[split]);
    let stale = "uses group billing, whose offset on orders-0 is not on the target";
    expect_text(1, &format!("{back} --topics invoices,ledger"), &[stale]);
    let input = format!("mirror --back --from {from} --to {to} --quiet-time 0 --topics orders");
    let stranded = "outputs-follow fails: group billing";
    expect_text(1, &format!("{input} {}", clients(&target)), &[stranded]);
    expect_text(
        1,
        &format!("{input} --strict"),
        &["outputs-follow is unknown"],
    );
    let state = || source.run("topic list", "") + &source.run("txn list", "");
    let before = state();
    expect_text(
        0,
        &format!("{back} --dry-run"),
        &["would-roll-back", "logs-continue holds"],
    );
    assert_eq!(state(), before);
    expect(0, &back);
    assert_eq!(source.read("ledger", "read_committed"), "0:v,2:v,");
}

#[test]
fn a_source_without_the_evidence_gives_warnings_unless_strict() {
    let (source, proxy, _target, mirror, verify) = proxied();
    source.run("topic create t other -p 1", "");
    proxy.rewrite(|_: &ApiVersionsRequest, response| {
        let missing = [
            ApiKey::DescribeLogDirs,
            ApiKey::DescribeTransactions,
            ApiKey::DescribeAcls,
        ];
        let apis = &mut response.api_keys;
        apis.retain(|api| missing.iter().all(|it| *it as i16 != api.api_key));
    });
    let hidden = "any topics and groups that this client may not describe";
    let parts = [
        hidden,
        "the source has no DescribeLogDirs",
        "ACLs were not checked",
    ];
    expect_text(0, &format!("assess {}", proxy.address), &parts);
    let promote = format!("{mirror} --promote --topics t");
    expect_text(
        1,
        &format!("{promote} --strict"),
        &[hidden, "nothing was changed"],
    );
    expect_text(0, &promote, &["warning: check all-visible is unknown"]);
    expect_text(0, &format!("{verify} --topics t"), &[hidden]);
    expect_text(4, &format!("{verify} --topics t --strict"), &[hidden]);
}

#[test]
fn empty_log_directories_do_not_prove_that_nothing_is_hidden() {
    let (source, proxy, _target, mirror, _) = proxied();
    source.run("topic create t -p 1", "");
    proxy.rewrite(|_: &ApiVersionsRequest, response| {
        response
            .api_keys
            .retain(|it| it.api_key != ApiKey::DescribeAcls as i16);
    });
    expect(0, &format!("{mirror} --strict"));
    proxy.rewrite(|_: &DescribeLogDirsRequest, response| {
        response.results.iter_mut().for_each(|it| it.topics.clear());
    });
    expect_text(
        1,
        &format!("{mirror} --strict"),
        &["all-visible is unknown"],
    );
}

#[test]
fn access_and_defaults_are_copied_or_named() {
    let (mut source, mut target, mirror, verify) = source_and_target();
    let secured = Secured::new(&[], &[""; 0]);
    target.restart_with(secured.overrides());
    let secured = secured.with("allow.everyone.if.no.acl.found", "true");
    source.restart_with(secured.with("message.max.bytes", "10000000").overrides());
    source.run("topic create t -p 1", "");
    source.run("user set ann --password-file /dev/stdin", "secret");
    let acl = "--allow-principal User:bob --operation Read --topic t";
    source.run(&format!("acl add {acl}"), "");
    let entity = EntityData::default().with_entity_type("user".into());
    let quota = OpData::default().with_key("producer_byte_rate".into());
    let entry = EntryData::default()
        .with_entity(vec![entity.with_entity_name(Some("bob".into()))])
        .with_ops(vec![quota.with_value(1024.0)]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    block_on(async { source.connect().await.call(&request, 1).await }).unwrap();
    let parts = [
        "log.retention.ms is -1",
        "message.max.bytes is 10000000",
        "allow.everyone.if.no.acl.found is true",
        "SCRAM-SHA-256 of user \"ann\"",
    ];
    expect_text(0, &format!("assess {}", source.address), &parts);
    expect(0, &mirror);
    let parts = [
        "only LEFT has the ACL",
        r#"producer_byte_rate=1024 of user "bob""#,
        "\"ann\"",
    ];
    expect_text(1, &format!("{verify} --acls --quotas --users"), &parts);
    expect(0, &format!("{mirror} --acls --quotas"));
    target.run("user set ann --password-file /dev/stdin", "another");
    expect(0, &format!("{verify} --acls --quotas --users"));
    source.run(&format!("acl delete {acl}"), "");
    let revoked = r#"only the target has the ACL Allow Read on Literal Topic "t" for "User:bob""#;
    expect_text(0, &format!("{mirror} --acls --promote"), &[revoked]);
}

#[test]
fn a_marker_by_producer_id_spares_a_transaction_that_may_be_live() {
    let (source, proxy, ..) = proxied();
    source.run("topic create t -p 1", "");
    let mut producer = Producer::new(&source.address, "live", "t", Dialect::V1);
    producer.send("k=v");
    let abort = |epoch: i16| {
        format!(
            "txn -b {} abort --topic t --partition 0 --producer-id {} --producer-epoch {epoch} \
             --coordinator-epoch 1000 --timeout 3000",
            proxy.address, producer.inner.session.0
        )
    };
    for epoch in [0, 1] {
        expect_text(1, &abort(epoch), &["not-live fails"]);
    }
    let fence = "txn force-terminate --transactional-id live --dry-run";
    assert_eq!(source.run(&format!("{fence} --format jsonl"), ""), "");
    // Its coordinator is down.
    proxy.rewrite(|_: &ListTransactionsRequest, response| response.transaction_states.clear());
    proxy.rewrite(|_: &DescribeTransactionsRequest, response| {
        response
            .transaction_states
            .iter_mut()
            .for_each(|it| it.error_code = 16);
    });
    assert!(!command(&abort(0)).output().unwrap().status.success());
    producer.commit().unwrap();
    eventually("it is committed", || {
        source.read("t", "read_committed") == "0:v,"
    });
}

#[test]
fn a_rollback_drops_tiering_configs_that_the_original_rejects() {
    let new = Node::start();
    let old = Node::start();
    new.run("topic create t -p 1 -c local.retention.ms=5000", "");
    new.run("produce t", "a\n");
    let proxy = Proxy::start(&old.address);
    proxy.rewrite(|request: &CreateTopicsRequest, response| {
        if request.topics[0]
            .configs
            .iter()
            .any(|it| it.name.starts_with("local."))
        {
            response.topics[0].error_code = 40;
        }
    });
    let back = format!(
        "mirror --back --quiet-time 0 --from {} --to {}",
        new.address, proxy.address
    );
    expect_text(0, &back, &["created without local.retention.ms"]);
    assert_eq!(old.read("t", "read_committed"), "0:a,");
}

#[test]
fn an_outage_is_not_quiet_time() {
    let (source, proxy, target, ..) = proxied();
    source.run("topic create t -p 1", "");
    let address = source.address.clone();
    let port = proxy.address.rsplit(':').next().unwrap().parse().unwrap();
    let mut requests = 0;
    // Only the quiet time has Metadata requests for all topics half a second apart.
    let mut last = now();
    proxy.rewrite(move |_: &MetadataRequest, response| {
        response.brokers[0].port = port;
        requests += u32::from(requests > 0 || now() - last >= Duration::from_millis(500));
        match requests {
            1 => pause(Duration::from_secs(2)),
            // A producer is back.
            3 => Producer::new(&address, "late", "t", Dialect::V2).send("k=v"),
            _ => {}
        }
        last = now();
    });
    let from = &proxy.address;
    let to = &target.address;
    let promote = format!("mirror --from {from} --to {to} --promote --quiet-time 500ms");
    expect_text(1, &promote, &["nothing was promoted"]);
}

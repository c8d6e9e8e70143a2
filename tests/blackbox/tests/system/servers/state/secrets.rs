//! SCRAM keys, the cluster's secret and the database password stay hidden.

use blackbox::gatewayproc::{Gateway, GatewayOptions};
use blackbox::http;
use blackbox::raw::RawClient;
use blackbox::secured::Secured;
use blackbox::servers::PASSWORD;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeLogDirsRequest};

use super::{Stateless, options};

/// A broker with SCRAM and an authorizer.
pub(super) fn start_secured(it: &Stateless, dir: &str, flags: &str) -> (Gateway, Secured) {
    let secured = Secured::new(&["SASL_PLAINTEXT"], &["unused"]);
    let secured = secured.with("sasl.enabled.mechanisms", "SCRAM-SHA-256");
    let options = GatewayOptions {
        overrides: secured.overrides(),
        ..options(flags)
    };
    (Gateway::start(&it.path(dir), &options).unwrap(), secured)
}

/// Adds the user `alice`, who may only read the topic `t`.
pub(super) fn add_alice(broker: &Gateway) {
    let user = "user set alice --mechanism SCRAM-SHA-256 --password-file /dev/stdin";
    broker.command(user, "pencil\n").unwrap();
    let acl = "acl add --allow-principal User:alice --topic t --operation Read";
    broker.command(acl, "").unwrap();
}

pub(super) fn assert_alice_has_her_access(it: &Stateless, secured: &Secured) {
    for (password, command, code, part) in [
        ("pencil", "consume t -e", 0, ""),
        ("pencil", "topic delete t", 1, "TOPIC_AUTHORIZATION_FAILED"),
        ("crayon", "consume t -e", 3, "SASL_AUTHENTICATION_FAILED"),
    ] {
        let properties = format!(
            "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\n\
             sasl.mechanisms=SCRAM-SHA-256\nsasl.username=alice\nsasl.password={password}\n",
            secured.address("SASL_PLAINTEXT")
        );
        std::fs::write(it.path("alice"), properties).unwrap();
        let arguments = format!("{command} --command-config alice --timeout 60000");
        it.setup.expect(code, &arguments, &[], part);
    }
}

#[test]
#[ignore = "stage servers: needs PostgreSQL"]
fn a_role_that_reads_every_table_sees_no_secret() {
    let mut it = Stateless::new();
    // Unlike a superuser, this owner does not bypass every check.
    it.sql(&format!(
        "CREATE USER broker PASSWORD '{PASSWORD}'; CREATE SCHEMA fencepost AUTHORIZATION broker"
    ));
    it.use_url(it.state.replace("tester@", "broker@"));
    let (first, _listener) = start_secured(&it, "0", &it.flags());
    first.command("topic create t -p 1", "").unwrap();
    add_alice(&first);
    let (_second, secured) = start_secured(&it, "1", &format!("{} --broker-id 1", it.flags()));
    assert_alice_has_her_access(&it, &secured);

    it.sql(
        "CREATE ROLE reader; GRANT USAGE ON SCHEMA fencepost TO reader; \
         GRANT SELECT ON ALL TABLES IN SCHEMA fencepost TO reader",
    );
    // The tables and views in which a role finds the text.
    let holders = |role: &str, text: &str| {
        it.sql(&format!(
            "SET ROLE {role}; SET xmlbinary = hex; \
             WITH t AS MATERIALIZED (SELECT oid, relname FROM pg_class \
             WHERE relnamespace = 'fencepost'::regnamespace AND relkind IN ('r', 'v', 'm')) \
             SELECT relname FROM t \
             WHERE table_to_xml(oid, true, false, '')::text ~* encode('{text}', 'hex')"
        ))
    };
    assert!(holders("reader", "clusterId").contains("state_documents"));
    for text in ["storedKey", r#""secret":"#] {
        assert_eq!(holders("broker", text), "state_secrets", "{text}");
        assert_eq!(holders("reader", text), "", "{text}");
    }
    let with_owner_rights = "SELECT proname FROM pg_proc WHERE prosecdef AND proname ~ '^state_'";
    assert_eq!(it.sql(with_owner_rights), "");
}

#[test]
#[ignore = "stage stores: needs PostgreSQL"]
fn the_password_of_the_state_is_never_shown() {
    let mut it = Stateless::new();
    let plain = it.state.clone();
    it.state = plain.replace('@', &format!(":{PASSWORD}@"));
    let flags = format!("{} --log debug", it.flags());
    let mut broker = Gateway::start(&it.path("data"), &options(&flags)).unwrap();
    let paths = [
        "/api/v1/config",
        "/api/v1/cluster",
        "/api/v1/health",
        "/readyz?verbose",
        "/metrics",
        "/",
    ];
    let mut shown = Vec::from(paths.map(|it| http::get(&broker.admin_address(), it).unwrap().body));
    shown.push(describe(&broker));
    broker.stop().unwrap();
    shown.push(broker.log().unwrap());
    shown.push(it.sql("SELECT encode(content, 'escape') FROM fencepost.state_documents"));
    for text in shown {
        assert!(!text.contains(PASSWORD), "{text}");
    }

    // `expect` and `rejects` search all output for both passwords.
    for command in [
        "config dump",
        "check-config",
        "store check",
        "volume recover",
    ] {
        it.expect(0, command, "");
    }
    let copy = |state: &str| format!("volume copy --from {state} --to copy");
    let wrong = plain.replace('@', ":hunter2@");
    for (code, state, cause) in [
        (1, wrong.clone(), "password authentication failed"),
        (2, format!("{plain}&password=hunter2"), "only parameters"),
        (2, wrong.replace("postgres://", "postgress://"), ""),
    ] {
        let flags = format!("--state {state} --store {plain}");
        it.rejects(code, &flags, cause);
        for command in [
            format!("store check {flags}"),
            format!("volume recover {flags}"),
            copy(&state),
        ] {
            it.setup.expect(code, &command, &[], cause);
        }
    }
    it.setup.expect(0, &copy(&it.state), &[], "");
}

/// The responses to DescribeConfigs and DescribeLogDirs.
#[tokio::main(flavor = "current_thread")]
async fn describe(broker: &Gateway) -> String {
    let mut client = RawClient::connect(broker.address()).await.unwrap();
    let resource = DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("0".into())
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    let configs = client.call(&request, 4).await.unwrap();
    let dirs = client.call(&DescribeLogDirsRequest::default(), 4).await;
    format!("{configs:?} {:?}", dirs.unwrap())
}

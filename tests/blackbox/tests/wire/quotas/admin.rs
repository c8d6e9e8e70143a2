//! AlterClientQuotas, DescribeClientQuotas and `kafka-configs`.

use blackbox::secured::{PASSWORD, Secured};
use blackbox::wallclock::wait_briefly;

use super::{all, alter, alteration, describe, set};
use crate::kit::{Target, text};

#[tokio::test]
async fn invalid_entries_are_rejected_one_by_one() {
    let target = Target::start(&[]);
    let client = &mut target.connect().await;
    for line in [
        " producer_byte_rate=1",
        "group=a producer_byte_rate=1",
        "user= producer_byte_rate=1",
        "user=a,ip=127.0.0.1 producer_byte_rate=1",
        "user=a producer_byte_rate=1 unknown=1",
        "user=a producer_byte_rate=1 producer_byte_rate=2",
        "user=a producer_byte_rate=0",
        "user=a producer_byte_rate=1.5",
        "user=a consumer_byte_rate=1e19",
        "user=a request_percentage=-1",
        "user=a connection_creation_rate=1",
        "ip producer_byte_rate=1",
        "ip connection_creation_rate=3e9",
        "ip=[x] connection_creation_rate=1",
    ] {
        let codes = alter(client, &[line, "user=b producer_byte_rate=7 unknown"]).await;
        assert_eq!(codes, [0, 42], "{line}");
    }
    assert_eq!(alter(client, &["user=a producer_byte_rate"; 2]).await, [42]);
    for (value, code) in [("1", 0), ("0", 42), ("NaN", 42)] {
        let request = alteration(&[&format!("user=c request_percentage={value}")]);
        let response = client
            .call(&request.with_validate_only(true), 0)
            .await
            .unwrap();
        assert_eq!(response.entries[0].error_code, code, "{value}");
        assert_eq!(response.entries[0].entity[0].entity_name, Some(text("c")));
    }
    let expected = [
        "user=b producer_byte_rate=7",
        "user=b request_percentage=12.5",
    ];
    set(client, expected[1]).await;
    assert_eq!(all(client).await, expected);
    assert_eq!(
        alter(client, &["user=b producer_byte_rate request_percentage"]).await,
        [0]
    );
    wait_briefly("removal", async || all(client).await.is_empty()).await;
}

#[tokio::test]
async fn filters_select_entities() {
    let target = Target::start(&[]);
    let client = &mut target.connect().await;
    let lines = [
        "client-id=c consumer_byte_rate=1",
        "ip=127.0.0.9 connection_creation_rate=2",
        "user producer_byte_rate=3",
        "user=a controller_mutation_rate=0.5",
        "user=a,client-id producer_byte_rate=5",
    ];
    for line in lines {
        set(client, line).await;
    }
    for (components, strict, expected) in [
        (vec![], true, Ok(vec![])),
        (vec![("user", 0, Some("a"))], false, Ok(vec![3, 4])),
        (vec![("user", 0, Some("a"))], true, Ok(vec![3])),
        (vec![("user", 1, None)], false, Ok(vec![2])),
        (vec![("user", 2, None)], true, Ok(vec![2, 3])),
        (vec![("client-id", 2, None)], false, Ok(vec![0, 4])),
        (
            vec![("client-id", 1, None), ("user", 2, None)],
            true,
            Ok(vec![4]),
        ),
        (vec![("ip", 2, None)], false, Ok(vec![1])),
        (vec![("ip", 2, None), ("user", 2, None)], false, Err(42)),
        (vec![("user", 2, None); 2], false, Err(42)),
        (vec![("user", 0, None)], false, Err(42)),
        (vec![("user", 1, Some("a"))], false, Err(42)),
        (vec![("user", 3, None)], false, Err(42)),
        (vec![("", 2, None)], false, Err(42)),
        (vec![("group", 2, None)], false, Err(35)),
    ] {
        let mut filter = request!(DescribeClientQuotasRequest: strict = strict);
        for (kind, match_type, name) in components {
            fill!(filter; components[entity_type = text(kind), match_type = match_type,
                _match = name.map(text)]);
        }
        let expected = expected.map(|it| it.iter().map(|i: &usize| lines[*i].to_owned()).collect());
        assert_eq!(describe(client, &filter).await, expected, "{filter:?}");
    }
}

#[tokio::test]
#[ignore = "stage kafka: needs a JVM"]
async fn kafka_configs_manages_quotas_with_and_without_security() {
    let secured = Secured::new(&["SASL_PLAINTEXT"], &["root"]);
    let secured = secured.with("super.users", "User:ANONYMOUS;User:root");
    let login = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=\
         org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"root\" password=\"{PASSWORD}\";"
    );
    for (settings, properties, entity, title) in [
        (vec![], "", "--user ann", "user-principal 'ann'"),
        (
            secured.pairs(),
            &*login,
            "--user-defaults --client app",
            "the default user-principal, client-id 'app'",
        ),
    ] {
        let (target, file) = (
            Target::start(&settings),
            tempfile::NamedTempFile::new().unwrap(),
        );
        std::fs::write(&file, properties).unwrap();
        let address = match properties {
            "" => target.address().to_owned(),
            _ => secured.address("SASL_PLAINTEXT"),
        };
        let run = |action: &str| {
            let class_path = blackbox::oracle::class_path().unwrap();
            let mut tool = blackbox::oracle::tool(&class_path, crate::tools::CONFIGS);
            tool.args(format!("--bootstrap-server {address} {entity} {action}").split(' '));
            blackbox::process::output(tool.arg("--command-config").arg(file.path())).unwrap()
        };
        run("--alter --add-config producer_byte_rate=1024,request_percentage=50");
        run("--alter --delete-config request_percentage");
        let expected = format!("Quota configs for {title} are producer_byte_rate=1024.0");
        assert_eq!(run("--describe").trim(), expected);
    }
}

//! The Helm chart on a real control plane, with its pods in Podman.

use blackbox::manual;
use serde_json::{Value, json};

use super::engine::Engine;
use super::{commands, quoted};

const PAGE: &str = "docs/kubernetes.md";
const BOOTSTRAP: &str = "kafka.default.svc.cluster.local:9092";
const TEMPLATE: &str = "helm template kafka packaging/helm/fencepost --set image=fencepost";
const UPGRADE: &str = "helm upgrade kafka packaging/helm/fencepost --reuse-values";
const ROLLOUT: &str = "kubectl rollout status statefulset/kafka";

/// Keeps Helm and kubectl away from the user's clusters and files.
const PREPARE: &str = r#"
    ln -s "$REPOSITORY/packaging" .
    touch client.properties
    echo 'unset "${!HELM_@}" "${!KUBERNETES_@}"
        export KUBECONFIG=/run/kubeconfig KUBECACHEDIR=/run/kube
        export HELM_{CACHE,CONFIG,DATA}_HOME=/run/helm IMAGE=fencepost PGPASSWORD=secret
    ' >> ../environment"#;

const CERTIFICATE: &str = "
    domain=default.svc.cluster.local
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kafka -keyout broker.key -out broker.crt \
        -addext subjectAltName=DNS:kafka.$domain,DNS:*.kafka-brokers.$domain
    printf '%s\n' security.protocol=SSL ssl.ca.location=/client/broker.crt > client.properties";

fn with_helm() -> Engine {
    let engine = Engine::start();
    engine.run(PREPARE);
    engine
}

fn with_control_plane() -> Engine {
    let engine = with_helm();
    engine.run("docker build -t fencepost .");
    engine.run(r#""$REPOSITORY/tests/containers/kubernetes/start.sh" &>> ../log"#);
    engine
}

/// Commits a record from another container, and returns the number of records in its topic.
fn transact(engine: &Engine) -> usize {
    let records = engine.run(&format!(
        r#"podman run --rm --no-healthcheck --network pods -v "$PWD:/client:ro" \
            -v "$REPOSITORY/tests/containers:/tests:ro" --entrypoint /tests/transaction.sh \
            fencepost {} --command-config /client/client.properties"#,
        quoted(PAGE, BOOTSTRAP)
    ));
    assert!(records.lines().all(|line| line == "hello"), "{records}");
    records.lines().count()
}

/// Queries the first broker's admin port with the generated read-only token.
fn admin(engine: &Engine, scheme: &str, path: &str) -> String {
    engine.run(&format!(
        r#"token=$(kubectl get secret kafka-tokens -o 'jsonpath={{.data.read-token}}' | base64 -d)
        ip=$(kubectl get pod kafka-0 -o 'jsonpath={{.status.podIP}}')
        curl -fksS --noproxy '*' -H "Authorization: Bearer $token" {scheme}://$ip:9644{path}"#
    ))
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn one_broker_keeps_its_records_and_tokens_across_an_upgrade() {
    let engine = with_control_plane();
    let [install] = commands(PAGE, "One broker on a disk");
    engine.run(&install);
    assert_eq!(transact(&engine), 1);
    let tokens = || engine.run("kubectl get secret kafka-tokens -o 'jsonpath={.data}'");
    let before = tokens();
    engine.run(&format!(
        "{CERTIFICATE}
        cat broker.key broker.crt > both.pem
        kubectl create secret generic certificate --from-file both.pem
        {UPGRADE} --set tls.secret=certificate,tls.keystore=both.pem \
            --values - <<< 'config: {{log.retention.ms: 31536000000}}'
        {ROLLOUT}"
    ));
    assert_eq!(transact(&engine), 2);
    assert_eq!(tokens(), before);
    assert!(admin(&engine, "http", "/metrics").contains("fencepost_"));
    let config = engine.run("podman exec kafka-0 fencepost check-config --strict-config");
    assert!(config.contains("31536000000"), "{config}");
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn three_brokers_survive_a_rolling_restart_and_a_database_outage() {
    let engine = with_control_plane();
    engine.run(
        "podman run -d --name postgres --network pods -e POSTGRES_USER=fencepost \
            -e POSTGRES_PASSWORD=$PGPASSWORD docker.io/library/postgres:15
        until podman exec postgres pg_isready -h 127.0.0.1; do sleep 1; done",
    );
    engine.run(&format!(
        "{CERTIFICATE}
        echo 'SCRAM-SHA-512=[name=ann,password=secret]' > users
        sed -i s/=SSL/=SASL_SSL/ client.properties
        printf 'sasl.%s\n' mechanisms=SCRAM-SHA-512 username=ann password=secret \
            >> client.properties"
    ));
    let security = "TLS, SASL and tokens";
    engine.run(&commands::<2>(PAGE, security).join("\n"));
    let values = manual::blocks(PAGE, security, "yaml").unwrap().concat();
    let [password, install] = commands(PAGE, "Several brokers on PostgreSQL");
    engine.run(&format!(
        r"{password}; {install} --set 'config.num\.partitions=6' --values - <<< '{values}'"
    ));
    assert_eq!(transact(&engine), 1);
    assert_eq!(engine.run("kubectl get pvc -o name"), "");
    let cluster: Value = serde_json::from_str(&admin(&engine, "https", "/api/v1/cluster")).unwrap();
    assert_eq!(cluster["members"][2]["broker"], 2, "{cluster}");
    let wait = |what| engine.run(&format!("kubectl wait --timeout 4m {what}"));
    wait("pdb/kafka --for 'jsonpath={.status.disruptionsAllowed}=1'");

    engine.run(quoted(PAGE, "kubectl rollout restart statefulset/kafka"));
    engine.run(ROLLOUT);
    assert_eq!(transact(&engine), 2);

    engine.run("podman stop postgres");
    wait("pods --all --for condition=Ready=false");
    wait("pods --all --for condition=Live");
    engine.run("podman start postgres");
    wait("pods --all --for condition=Ready");
    assert_eq!(transact(&engine), 3);
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn brokers_spread_over_nodes_and_zones_unless_values_say_otherwise() {
    let engine = with_helm();
    let render = |values: &str| {
        let script = format!("{TEMPLATE} -s templates/statefulset.yaml -f - <<< '{values}'");
        let documents = engine.run(&script);
        let set = documents
            .split("\n---")
            .find(|it| it.contains("kind: StatefulSet"));
        serde_saphyr::from_str::<Value>(set.unwrap()).unwrap()["spec"].take()
    };
    let default = render("{}");
    let (selector, pod) = (&default["selector"], &default["template"]["spec"]);
    assert_eq!(pod["topologySpreadConstraints"], Value::Null);
    let apart = &pod["affinity"]["podAntiAffinity"];
    for (index, key) in [
        (0, "kubernetes.io/hostname"),
        (1, "topology.kubernetes.io/zone"),
    ] {
        assert_eq!(
            apart["preferredDuringSchedulingIgnoredDuringExecution"][index]["podAffinityTerm"],
            json!({"topologyKey": key, "labelSelector": selector})
        );
    }

    let custom = render(&manual::blocks(PAGE, "Scheduling", "yaml").unwrap().concat());
    assert_eq!(&custom["selector"], selector);
    assert_eq!(custom["template"]["metadata"]["labels"]["team"], "payments");
    let pod = &custom["template"]["spec"];
    assert_eq!(pod["priorityClassName"], "brokers");
    assert_eq!(
        &pod["topologySpreadConstraints"][0]["labelSelector"],
        selector
    );
    assert_eq!(&pod["affinity"]["podAntiAffinity"], apart);
    assert!(pod["affinity"]["nodeAffinity"].is_object());
    let env = pod["containers"][0]["env"].as_array().unwrap();
    let position = |field, text| env.iter().position(|it| it[field] == text).unwrap();
    assert!(position("name", "POD_ZONE") < position("value", "$(POD_ZONE)"));

    let together = render("affinity: {podAntiAffinity: {}}");
    assert_eq!(
        together["template"]["spec"]["affinity"],
        json!({"podAntiAffinity": {}})
    );
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn the_packaged_chart_has_the_alert_rules() {
    let engine = with_helm();
    engine.run(
        "helm lint --strict packaging/helm/fencepost --set image=fencepost \
            --set prometheus.podMonitor=true,prometheus.rules=true,tls.secret=a,tls.admin=true
        helm package packaging/helm/fencepost",
    );
    let yaml = |script| serde_saphyr::from_str::<Value>(&engine.run(script)).unwrap();
    let rule = yaml(
        "helm template fencepost-*.tgz --set image=fencepost,prometheus.rules=true \
            --show-only templates/prometheus.yaml",
    );
    assert_eq!(
        rule["spec"],
        yaml(r#"cat "$REPOSITORY/monitoring/alerts.yml""#)
    );
}

#[test]
#[ignore = "stage containers: needs root and Podman"]
fn bad_values_are_rejected_with_their_cause() {
    let engine = with_helm();
    for (values, cause) in [
        ("image=", "image is not set"),
        ("replicas=3", "replicas=3 needs shared state"),
        ("replicas=-1", "replicas"),
        ("replicaCount=3", "replicaCount"),
        ("state=s3://bucket", "state must be a postgres:// URL"),
        ("state=postgres://a@b/c,store=sled:", "store must be"),
        ("state=postgres://a:secret@b/c", "state contains a password"),
        ("state=postgres://a:x/y@b/c", "state contains a password"),
        (
            r"config.listener\.name\.client\.sasl\.enabled\.mechanisms=PLAIN",
            "no listener uses SASL",
        ),
        (
            r"podLabels.app\.kubernetes\.io/name=a",
            "podLabels must not have",
        ),
        ("topologySpreadConstraints[0].maxSkew=1", "topologyKey"),
        ("tls.admin=true", "need tls.secret"),
        (r"config.node\.id=1", "config must not have node.id"),
        ("config.num.partitions=1", "must be a single value"),
    ] {
        let error = engine.run(&format!("! {TEMPLATE} --set '{values}' 2>&1"));
        assert!(error.contains(cause), "{values}: {error}");
    }
    let error = engine.run(&format!("! {} 2>&1", TEMPLATE.replace("kafka", "a.b")));
    assert!(error.contains("the release name must"), "{error}");
}

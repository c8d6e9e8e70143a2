"""The connection to the registry, the console, and the migration commands."""

import ssl
import subprocess
import sys

import kit
import pytest
from kit import eventually, framed, http, record, register, run

NUMBER = record("N", n="long")
OAUTH = """bearer.auth.credentials.source=OAUTHBEARER\nbearer.auth.issuer.endpoint.url=URL/token
bearer.auth.client.id=a\nbearer.auth.client.secret=hush"""


@pytest.mark.parametrize(
    ("lines", "header"),
    [
        ("basic.auth.user.info=a:hush", "Basic YTpodXNo"),
        ("schema.registry.bearer.auth.token=hush", "Bearer hush"),
        (OAUTH, "Bearer issued"),
    ],
    ids=["basic", "bearer", "oauth"],
)
def test_tls_credentials_and_failover(broker, mock, topic, tmp_path, lines, header):
    make = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=registry"
    make += " -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(make.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    secured, file = kit.Mock(tls), tmp_path / "client.properties"
    broker.send(topic, [framed(register(mock.url, "s", NUMBER), b"\2")] * 500)
    secured.documents, secured.authorization, mock.outage = mock.documents, header, 503
    file.write_text(
        f"schema.registry.url={mock.url}, {secured.url}/\n{lines.replace('URL', secured.url)}\n"
        f"schema.registry.ssl.ca.location={tmp_path}/cert"
    )
    consume = f"consume {topic} -e --command-config {file}"
    assert broker.run(consume) == '{"n":1}\n' * 500
    assert secured.requests == [f"/schemas/ids/1?subject={topic}-value"]
    secured.authorization = "other"
    error = broker.run(consume, code=1)
    assert "HTTP 401" in error and "hush" not in error and header not in error
    assert "hush" not in broker.run(f"{consume} --schema-registry http://a:hush@127.0.0.1", code=2)
    # The file alone does not change what is written.
    broker.run(f"produce {topic} --command-config {file}", stdin="plain")
    assert broker.run(f"{consume} --schema-registry none").endswith("\0\1\2\nplain\n")


def test_references_read_no_file_and_end(broker, mock, topic, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.proto").write_text("message A {}")
    text = 'import "a.proto"; message B { optional A a = 1; }'
    ids = [register(mock.url, "p", text, "PROTOBUF"), register(mock.url, "c", NUMBER, "AVRO", "c")]
    broker.send(topic, [framed(it, b"\0") for it in ids])
    first, second = broker.run(f"consume {topic} -eJ --schema-registry {mock.url}").splitlines()
    assert "not defined" in first and "cycle" in second


@pytest.mark.parametrize("is_external", [False, True])
def test_console(broker, mock, topic, tmp_path, is_external):
    ids = [register(mock.url, it, record("T", **{it: "string"})) for it in "abc"]
    flag = f"--schema-registry {mock.url}"
    console = kit.service(f"console -b {broker.address} --poll-interval-ms 100 {flag}")
    with console if is_external else kit.serve(tmp_path, flag) as site:
        for it in {broker, broker if is_external else site}:
            it.send(topic, [framed(n, b"\x0c<evil>") for n in [*ids, 77]], key=b"\0\0\1\0")
        records = f"topics/{topic}/records"
        eventually(lambda: topic in kit.polled(f"{site.admin}/api/v1/topics"))
        eventually(lambda: len(site.api(records)["records"]) == 4)
        found = site.api(f"{records}?value=%22c%22:&key=256&key_format=integer")
        assert [it["offset"] for it in found["records"]] == [2] and found["undecoded"] == 1
        assert found["records"][0]["contents"]["value"]["decoded"]["json"] == '{"c":"<evil>"}'
        page = http(f"{site.admin}/ui/{records}")
        assert "&lt;evil" in page and "<evil" not in page and "has no schema 77" in page
        paths = [f"/schemas/ids/{it}?subject={topic}-value" for it in ids]
        assert [mock.requests.count(it) for it in paths] == [1] * 3
    page = http(f"{broker.admin}/ui/{records}")
    assert "00 00 00 00 4d 0c" in page and "Probably schema 77" in page


def test_verify_and_assess(broker, mock, topic, tmp_path):
    other = kit.Mock()
    for url, part in [(mock.url, NUMBER), (other.url, record("N", n="string"))]:
        register(url, "N", part)
        register(url, "whole", record("W", part="N"), references=["N"])
    # The key is an integer that seems to have an ID.
    broker.send(topic, [framed(2, b"\2")], key=(10**12).to_bytes(8, "big"))
    assert "schema registry, such as for ID 2" in run(f"assess {broker.address} --topics {topic}")
    with kit.serve(tmp_path) as copy:
        run(f"mirror --from {broker.address} --to {copy.address} --topics {topic}")
        verify = f"verify {broker.address} {copy.address} --topics {topic}"
        assert "left out by default: schemas" in run(verify)
        verify += f" --left-schema-registry {mock.url}"
        assert "both sides" in run(verify, code=2)
        verify += f" --right-schema-registry {other.url}"
        assert "ID 2 means another schema on RIGHT" in run(verify, code=1)
        register(other.url, "N", NUMBER | {"doc": "A comment."})
        assert "1 schema ID with the same meaning" in run(verify)
        other.documents.clear()
        assert "has no schema 2" in run(verify, code=1)
        other.outage = 404
        assert "unavailable" in run(verify, code=4)


APPLICATION = """
import os, time
from confluent_kafka import Consumer, Producer
broker = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
consumer = Consumer(broker | {"group.id": "g", "auto.offset.reset": "earliest",
    "enable.auto.commit": False, "isolation.level": "read_uncommitted"})
producer = Producer(broker)
consumer.subscribe(["in"])
while True:
    for it in consumer.consume(100, 0.1):
        producer.produce("out", it.value()[:-1] + b"\\x26%d" % time.time_ns())
        producer.flush()
        consumer.commit(it, asynchronous=False)
"""


def test_drill_compares_decoded_values(mock, tmp_path):
    register(mock.url, "in-value", record("T", n="long", at="string"))
    (tmp_path / "input").write_text('{"n": 7, "at": ""}\n' * 10)
    drill = f"drill --schema-registry {mock.url} --input in={tmp_path}/input --topic out"
    drill += " --ignore-json at --preset aborted-input --quiet-time 1s --"
    assert '{"at":null,"n":7}' in run(drill, sys.executable, "-c", APPLICATION, code=1)

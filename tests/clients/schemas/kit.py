"""Starts a broker and a schema registry on loopback, and runs commands against them."""

import contextlib
import importlib
import json
import os
import re
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
import uuid
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import confluent_kafka
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.serialization import SerializationContext

BINARY = os.environ["FENCEPOST_BIN"]
CACHE = Path(os.environ.get("FENCEPOST_CACHE", Path.home() / ".cache/fencepost"))
JAVA = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
# Apicurio lacks the route of the default strategy.
BY_TOPIC = {"subject.name.strategy.type": "TOPIC"}
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def eventually(condition):
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return result


@contextlib.contextmanager
def running(command, **options):
    with subprocess.Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def run(line, *more, stdin="", code=0):
    """The output of a command, followed by its diagnostics if it fails."""
    command = [BINARY, *line.split(), *more]
    done = subprocess.run(command, input=stdin.encode(), capture_output=True, timeout=180)
    assert done.returncode == code, (done.stdout + done.stderr).decode(errors="replace")
    return (done.stdout + (done.stderr if code else b"")).decode()


def http(url, body=None):
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    return WEB.open(request, timeout=60).read().decode()


def exact(text):
    return json.loads(text, parse_float=Decimal)


def database():
    return "postgres://{PGUSER}@127.0.0.1:{PGPORT}/postgres".format(**os.environ)


def sql(text):
    command = [os.environ["PSQL"], "-XqAt", "-c", text, database()]
    return subprocess.check_output(command, text=True).strip()


def context(topic, field="value"):
    return SerializationContext(topic, field, [])


def record(name, **fields):
    listed = [{"name": key, "type": value} for key, value in fields.items()]
    return {"type": "record", "name": name, "fields": listed}


def register(url, subject, schema, kind="AVRO", references=()):
    """Returns the ID. A reference is to the first version of the subject with its name."""
    text = schema if kind == "PROTOBUF" else json.dumps(schema)
    listed = [{"name": it, "subject": it, "version": 1} for it in references]
    body = {"schema": text, "schemaType": kind, "references": listed}
    return json.loads(http(f"{url}/subjects/{subject}/versions", body))["id"]


def framed(schema_id, payload):
    return b"\0" + schema_id.to_bytes(4, "big") + payload


def protoc(directory, files):
    """Compiles the texts, and returns their modules."""
    for name, text in files.items():
        (directory / f"{name}.proto").write_text(text)
    packages = Path(confluent_kafka.__file__).parent.parent
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", f"-I{packages}", "--python_out=."]
    subprocess.check_call(command + [f"{it}.proto" for it in files], cwd=directory)
    sys.path.append(str(directory))
    return [importlib.import_module(f"{it}_pb2") for it in files]


@contextlib.contextmanager
def apicurio(directory):
    """Yields the URL of its Confluent-compatible API."""
    log, jar = directory / "log", next(CACHE.glob("servers/registry/*-runner.jar"))
    # With several connections, its database fails concurrent registrations.
    pool = [f"-Dquarkus.datasource.jdbc.{it}-size=1" for it in ("initial", "min", "max")]
    command = [*JAVA, *pool, "-Dquarkus.http.host=127.0.0.1", "-Dquarkus.http.port=0", "-jar", jar]
    with log.open("w") as out, running(command, stdout=out, stderr=out, cwd=directory):
        found = eventually(lambda: re.search(r"Listening on: (http://[\d.:]+)", log.read_text()))
        yield found[1] + "/apis/ccompat/v6"


@contextlib.contextmanager
def service(line):
    """Yields a broker or a console."""
    command = [BINARY, *line.split(), "--print-addresses", "--admin-listen=127.0.0.1:0"]
    with running([*command, "--override=logging.filter=warn"], stdout=subprocess.PIPE) as process:
        yield Broker(json.loads(process.stdout.readline()))


def serve(directory, flags=""):
    keys = "--override=listeners=PLAINTEXT://127.0.0.1:0 --override=journal.reserved.bytes=0"
    return service(f"serve --data-dir {directory} {keys} {flags}")


class Broker:
    def __init__(self, addresses):
        self.address, self.admin = addresses.get("kafka"), f"http://{addresses['admin']}"
        self.settings = {"bootstrap.servers": self.address}

    def run(self, line, **options):
        return run(f"{line} -b {self.address}", **options)

    def send(self, topic, values, **fields):
        producer = Producer(self.settings | {"queue.buffering.max.messages": 0})
        for value in values:
            producer.produce(topic, value, **fields)
        assert producer.flush(60) == 0

    def read(self, topic, count):
        settings = self.settings | {"group.id": "reader", "enable.auto.commit": False}
        with contextlib.closing(Consumer(settings | {"fetch.wait.max.ms": 10})) as consumer:
            consumer.assign([TopicPartition(topic, 0, 0)])
            return [it.value() for it in consumer.consume(count, 60)]

    def api(self, path):
        return json.loads(http(f"{self.admin}/api/v1/{path}"))


class Mock(ThreadingHTTPServer):
    """A registry for what Apicurio lacks: GUIDs, descriptors, credentials and outages."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.socket = tls.wrap_socket(self.socket, server_side=True) if tls else self.socket
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self.server_port}"
        self.documents, self.requests, self.last_id = {}, [], 0
        self.outage = self.authorization = None
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def respond(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def do_GET(self):
        documents, path = self.server.documents, urllib.parse.unquote(self.path)
        document = documents.get(path) or documents.get(path.split("?")[0])
        if self.server.outage or self.headers["Authorization"] != self.server.authorization:
            self.respond(self.server.outage or 401, {"message": self.headers["Authorization"]})
        else:
            self.respond(200 if document else 404, document or {"error_code": 40403})
        self.server.requests.append(self.path)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/token":
            return self.respond(200, {"access_token": "issued"})
        self.server.last_id += 1
        number, guid = self.server.last_id, str(uuid.uuid4())
        document = json.loads(body) | {"id": number, "guid": guid, "version": 1}
        versions = self.path.split("?")[0].removesuffix("/versions") + "/versions"
        paths = [f"/schemas/ids/{number}", f"/schemas/guids/{guid}"]
        for path in [*paths, f"{versions}/1", f"{versions}/latest"]:
            self.server.documents[path] = document
        self.respond(200, document)


def polled(url):
    """Nothing while a console still waits for its first poll."""
    try:
        return http(url)
    except urllib.request.HTTPError as error:
        if error.code != 503:
            raise
        return ""

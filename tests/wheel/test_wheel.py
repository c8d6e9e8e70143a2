"""The installed wheel, as its users see it. scripts/test/wheel.sh runs these."""

import os
import re
import subprocess
import sys
import time
from importlib.metadata import distribution, version
from pathlib import Path

import pytest
from confluent_kafka import Producer
from fencepost import Broker, FencepostError

pytest_plugins = ["pytester"]
REPOSITORY = Path(__file__).parents[2]


def command(*arguments, stdin=""):
    program = Path(sys.executable).with_name("fencepost")
    return subprocess.check_output([program, *arguments], input=stdin, text=True, timeout=120)


def leftovers(directory):
    """The files in a directory, and the command lines that name it."""
    lines = subprocess.check_output(["ps", "-Aww", "-o", "command="]).splitlines()
    return [*directory.iterdir(), *(it for it in lines if bytes(directory) in it)]


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """The directory in which brokers keep their files."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return tmp_path


def test_the_manuals_examples_pass_in_parallel(pytester):
    page = (REPOSITORY / "docs/pytest.md").read_text()
    for number, example in enumerate(re.findall(r"```python\n(.*?)```", page, re.DOTALL)):
        pytester.makepyfile(**{f"test_{number}": example})
    pytester.runpytest_subprocess("-n2", "--strict-markers", timeout=300).assert_outcomes(passed=4)


def test_the_command_has_the_wheels_version():
    assert command("--version").split() == ["fencepost", version("fencepost")]


def test_each_broker_has_its_own_transactions(fencepost):
    with Broker({"store": "sled:"}) as other:
        for broker, line in [(fencepost, "one\n"), (other, "two\n")]:
            command("produce", "t", "--txn", "first", "-b", broker.bootstrap_servers, stdin=line)
            assert command("consume", "t", "-c", "1", "-b", broker.bootstrap_servers) == line


def test_the_environment_does_not_reach_the_broker(monkeypatch):
    with Broker() as stopped:
        monkeypatch.setenv("http_proxy", f"http://{stopped.admin_address}")
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("PATH", os.devnull)
    monkeypatch.setenv("KAFKA_NUM_PARTITIONS", "7")
    monkeypatch.setenv("FENCEPOST_NODE_ID", "many")
    monkeypatch.setenv("RUST_LOG", "off")
    with Broker() as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        assert len(producer.list_topics("t", 60).topics["t"].partitions) == 1
        assert broker.inject("disconnect").fired == 0
    assert broker.bootstrap_servers in broker.log()


@pytest.mark.fencepost({"num.partitions": 2, "node.id": 5})
class TestMarkers:
    @pytest.mark.fencepost({"num.partitions": 3})
    def test_the_closest_wins_for_each_key(self, fencepost):
        metadata = Producer({"bootstrap.servers": fencepost.bootstrap_servers}).list_topics("t", 60)
        assert [it.leader for it in metadata.topics["t"].partitions.values()] == [5, 5, 5]


def test_a_fault_fires_until_it_is_removed(fencepost):
    producer = Producer({"bootstrap.servers": fencepost.bootstrap_servers})
    codes = []

    def produce():
        producer.produce("t", b"a", on_delivery=lambda error, _: codes.append(error))
        assert producer.flush(60) == 0
        return codes[-1].code() if codes[-1] else 0

    idle = fencepost.inject("disconnect", except_client_id="rdkafka")
    fault = fencepost.inject("error", api="Produce", code="MESSAGE_TOO_LARGE")
    assert (produce(), fault.fired, idle.fired) == (10, 1, 0)
    fault.remove()
    assert produce() == 0
    with pytest.raises(FencepostError, match="was removed"):
        _ = fault.fired


def test_a_bad_fault_is_explained(fencepost):
    with pytest.raises(FencepostError, match="kind: must be"):
        fencepost.inject("typo")
    with pytest.raises(FencepostError, match="typo"):
        fencepost.inject("disconnect", typo=1)


@pytest.mark.parametrize("config", [{"num.partitions": "typo"}, {"num.typo": 1}])
def test_a_bad_config_is_named_and_leaves_nothing(scratch, config):
    with pytest.raises(FencepostError, match="(?s)code 2.*typo"):
        Broker(config)
    assert leftovers(scratch) == []


def test_stop_leaves_nothing(scratch):
    with Broker() as broker:
        assert any("serve" in str(it) for it in leftovers(scratch))
        broker.stop()
        assert leftovers(scratch) == []


def test_a_killed_process_leaves_nothing(scratch):
    script = "import fencepost; broker = fencepost.Broker(); print(flush=True); input()"
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", script], stdin=pipe, stdout=pipe) as process:
        process.stdout.readline()
        assert any("serve" in str(it) for it in leftovers(scratch))
        process.kill()
    deadline = time.monotonic() + 60
    while leftovers(scratch) and time.monotonic() < deadline:
        time.sleep(0.02)
    assert leftovers(scratch) == []


def test_only_failures_show_the_log(pytester):
    pytester.makepyfile("""
        import pytest
        from fencepost import Broker

        @pytest.fixture
        def broken(fencepost): raise ValueError

        @pytest.fixture(scope="session")
        def shared():
            with Broker() as broker: yield broker

        def test_passes(fencepost): pass
        def test_fails(fencepost): assert False
        def test_setup_fails(broken): pass
        def test_shared_fails(shared): assert False
        def test_fails_without_a_broker(): assert False
    """)
    result = pytester.runpytest_subprocess("-rP", timeout=300)
    result.assert_outcomes(passed=1, failed=3, errors=1)
    assert len(re.findall(r"- Fencepost log .*\n.*level=", result.stdout.str())) == 3


def test_a_prebuilt_wheel_has_the_licenses_of_its_dependencies():
    package = distribution("fencepost")
    if '"dir_info"' in package.read_text("direct_url.json"):
        pytest.skip("pip compiled this checkout")
    notices = package.read_text("licenses/THIRD-PARTY-NOTICES")
    # A crate, and a C library that a crate bundles.
    assert "Copyright (c) Tokio Contributors" in notices
    assert "Yann Collet" in notices

"""The pytest plugin: the `fencepost` fixture and marker."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any
from weakref import WeakKeyDictionary

import pytest

from .broker import Broker

# Not a stash: pytest 6 has none, and loads this plugin too.
_BROKERS: WeakKeyDictionary[pytest.Item, Broker] = WeakKeyDictionary()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "fencepost({key: value}): config keys for the broker")


@pytest.fixture
def fencepost(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """An empty Kafka broker for this test alone, at `fencepost.bootstrap_servers`."""
    config: dict[str, object] = {}
    for marker in reversed(list(request.node.iter_markers("fencepost"))):
        config.update(*marker.args, **marker.kwargs)
    with Broker(config) as broker:
        _BROKERS[request.node] = broker
        yield broker


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Adds the log of each broker that a fixture gave to a failed test."""
    report = (yield).get_result()
    if report.failed:
        fixtures = getattr(item, "funcargs", None) or {}
        # The broker is not among them if a fixture that depends on it has failed.
        values = [_BROKERS.get(item), *fixtures.values()]
        for broker in dict.fromkeys(value for value in values if isinstance(value, Broker)):
            report.sections.append((f"Fencepost log ({broker.bootstrap_servers})", broker.log()))

import re

import kit
import pytest


@pytest.fixture(scope="session")
def registry(tmp_path_factory):
    with kit.apicurio(tmp_path_factory.mktemp("registry")) as url:
        yield url


@pytest.fixture(scope="session")
def broker(tmp_path_factory):
    with kit.serve(tmp_path_factory.mktemp("broker")) as it:
        yield it


@pytest.fixture
def mock():
    return kit.Mock()


@pytest.fixture
def topic(request):
    """A name for the test's topic and table."""
    return "t" + re.sub(r"\W", "_", request.node.name.lower())[-40:]

"""Fixtures for the tests of Redis libraries. `make test-apps` runs them."""

import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import servers


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tidewater", type=Path, required=True, help="the tidewater program")
    parser.addoption("--go-redis-app", type=Path, help="the program that go/build.sh builds")


@pytest.fixture(scope="session")
def ports(request: pytest.FixtureRequest) -> Iterator[list[int]]:
    """The RESP ports of a `tidewater dev` cluster with default settings."""
    with servers.tidewater_dev(request.config.getoption("--tidewater")) as ports:
        yield ports


@pytest.fixture(scope="session")
def ports_with_offset(request: pytest.FixtureRequest) -> Iterator[list[int]]:
    """The RESP ports of a cluster that also has ports for cluster clients."""
    settings = f"resp.cluster_port_offset={servers.CLUSTER_PORT_OFFSET}"
    with servers.tidewater_dev(request.config.getoption("--tidewater"), "--set", settings) as ports:
        yield ports


@pytest.fixture
def key() -> str:
    """A key, or a prefix for keys, that no other test uses."""
    return f"test:{uuid.uuid4().hex}"

"""Fixtures for the tests of Redis libraries. `make test-apps` runs them."""

import contextlib
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import servers
from drivers import JAVA, Driver, class_path


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tidewater", type=Path, required=True, help="the tidewater program")
    parser.addoption("--go-build", type=Path, help="the directory that `make setup-apps-go` fills")
    parser.addoption("--java-build", type=Path, help="the directory that `make setup-apps-java` fills")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the measurements that the tests have recorded."""
    for report in terminalreporter.getreports("passed"):
        for name, value in report.user_properties:
            terminalreporter.line(f"{name}: {value}")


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
def faulty_cluster(request: pytest.FixtureRequest) -> Iterator[servers.Cluster]:
    """A new cluster that has ports for cluster clients, and accepts `tidewater faults`."""
    arguments = ["--allow-faults", f"--set=resp.cluster_port_offset={servers.CLUSTER_PORT_OFFSET}"]
    with servers.tidewater_cluster(request.config.getoption("--tidewater"), servers.NODES, *arguments) as cluster:
        cluster.cli("status", "--wait", "in-sync", "--timeout", "60s")
        yield cluster


@pytest.fixture(scope="session")
def java(request: pytest.FixtureRequest) -> Iterator[Driver]:
    command = [*JAVA, "-cp", class_path(request.config.getoption("--java-build")), "apps.Main"]
    with contextlib.closing(Driver(command)) as driver:
        yield driver


@pytest.fixture(scope="session")
def go(request: pytest.FixtureRequest) -> Iterator[Driver]:
    with contextlib.closing(Driver([f"{request.config.getoption('--go-build')}/go-redis-app"])) as driver:
        yield driver


@pytest.fixture
def key() -> str:
    """A key, or a prefix for keys, that no other test uses."""
    return f"test:{uuid.uuid4().hex}"

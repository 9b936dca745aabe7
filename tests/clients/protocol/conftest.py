"""Runs each case once for each `--client`, except those that its `without` marker names.

Some cases are without "rust". That client only cancels an abandoned acquire, and does not revoke its lease. It also
keeps waiting at an overloaded cluster, and words some errors differently."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from client_program import Program
from cluster import Cluster
from scripted_nodes import Nodes
from users import Client, User
from worlds import RealWorld, World


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--client", action="append", metavar="NAME=COMMAND", help="a client and its test program")


def pytest_sessionstart(session: pytest.Session) -> None:
    clients = session.config.getoption("client")
    if not clients or not all("=" in client for client in clients):
        raise pytest.UsageError("specify one or more clients, each as NAME=COMMAND")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    excluded = {name for marker in metafunc.definition.iter_markers("without") for name in marker.args}
    commands = dict(client.split("=", 1) for client in metafunc.config.getoption("client"))
    clients = [pytest.param(Client(name, it), id=name) for name, it in commands.items() if name not in excluded]
    metafunc.parametrize("client", clients)


@pytest.fixture
def nodes(request: pytest.FixtureRequest) -> Iterator[Nodes]:
    marker = request.node.get_closest_marker("nodes")
    with closing(Nodes(marker.args[0] if marker else 1)) as nodes:
        yield nodes


@pytest.fixture
def program(client: Client) -> Iterator[Program]:
    program = Program(client.command)
    yield program
    program.end()
    # pytest shows this only after a failure.
    print(f"the client's log:\n{program.close()[-2000:]}")


@pytest.fixture
def user(nodes: Nodes, program: Program) -> Iterator[User]:
    yield User(program, nodes)
    assert not nodes.errors, f"the nodes could not respond: {nodes.errors}"


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with closing(Cluster(1)) as cluster:
        yield cluster.urls[0]


@pytest.fixture
def real(user: User, url: str) -> RealWorld:
    world = RealWorld(user, url)
    world.open()
    return world


@pytest.fixture(params=["real", "fake"])
def world(request: pytest.FixtureRequest, user: User) -> World:
    world = RealWorld(user, request.getfixturevalue("url")) if request.param == "real" else World(user)
    world.open(observe=True)
    return world

"""Long-running programs adapt to the changes that docs/operate/following.md lists, or end with an error."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Start
from fleet import WORKERS, Fleet
from nodes import SDK, Nodes, wait_for
from wiber import Client, outbox

slow = pytest.mark.skipif("WIBER_FOLLOWING" not in os.environ, reason="./dev trials runs it")
LOGIN = {"WIBER_USER": "app", "WIBER_TLS_CA": "certs/ca.pem", "WIBER_PASSWORD_FILE": "certs/user-app.password"}


@pytest.fixture
def fleet(tmp_path: Path, start: Start) -> Iterator[Fleet]:
    claims = [Nodes(tmp_path / "claims") for _ in range(4)]
    yield Fleet(tmp_path, start, [port for claim in claims for port in claim.ports])
    for claim in claims:
        claim.end()


def hash_in(said: str) -> str:
    return str(re.findall("sha256:[0-9a-f]+", said)[0])


def secure(fleet: Fleet) -> dict[str, object]:
    """Enables TLS in `nodes.yaml`, and returns the configuration entry of the user `app`."""
    fleet.wiber("certs")
    user: dict[str, object] = {"name": "app", "password_hash": hash_in(fleet.wiber("certs --user app"))}
    user |= {right: [">"] for right in ("publish", "subscribe", "manage")}
    fleet.settings, fleet.login = {"tls": {"dir": "certs"}, "users": [user]}, LOGIN
    fleet.write()
    return user


def admit_new_cluster(fleet: Fleet) -> None:
    """Performs an operator's steps after the cluster was replaced by a new one. Moves the backup writer's folder
    aside, and resumes the outbox. Until then, the backup writer and the outbox relay refuse the new cluster.
    """
    wait_for("the advice", lambda: "another place" in "".join(fleet.programs["writer"].said("wiber:")))
    (fleet.folder / "place").rename(fleet.folder / os.urandom(4).hex())
    with fleet.database() as database, database:
        outbox.resume(database, None, client=Client(fleet.addresses()))


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=slow)])
def test_all_members_are_replaced_and_then_restored(fleet: Fleet, count: int) -> None:
    old = [f"old{at}" for at in range(count)]
    fleet.place(*old)
    fleet.launch()
    for at, name in enumerate(old):
        fleet.place(new := f"new{at}")
        fleet.start(new)
        fleet.wiber(f"members replace {name} {new}")
        del fleet.ports[name]
    fleet.write()
    fleet.check()
    fleet.stop()
    fleet.wiber("restore place --replace")
    fleet.start()
    fleet.check(*WORKERS, "gateway")
    admit_new_cluster(fleet)
    fleet.check("writer", "relay")


def test_the_password_and_the_ca_are_replaced(fleet: Fleet) -> None:
    fleet.place("a")
    user, certs = secure(fleet), fleet.folder / "certs"
    fleet.launch(**LOGIN)
    fleet.stop()
    shutil.rmtree(certs)
    fleet.login = {}
    assert secure(fleet) != user
    fleet.start()
    fleet.check()


@slow
def test_the_nodes_move_one_by_one_and_then_all_at_once(fleet: Fleet) -> None:
    fleet.place(*"abc")
    fleet.launch()
    for name in "abc":
        fleet.stop(name)
        fleet.place(name)
        fleet.start(name)
        fleet.check()
        fleet.check()
    fleet.stop()
    fleet.place(*"abc")
    fleet.write("programs.yaml")
    fleet.start()
    fleet.check("file", "writer", "gateway")
    fleet.stop()
    fleet.ports.clear()
    fleet.place("elsewhere")
    fleet.write("programs.yaml")
    fleet.wiber("restore place")
    fleet.start()
    fleet.check("file", "gateway")
    admit_new_cluster(fleet)
    fleet.check("writer")


@slow
def test_the_nodes_restart_in_turn_and_a_new_cluster_is_forced(fleet: Fleet) -> None:
    fleet.place(*"abc")
    fleet.launch()
    for name in "abc":
        fleet.stop(name)
        fleet.start(name)
        fleet.check()
    fleet.stop()
    for name in "ac":
        shutil.rmtree(fleet.folder / ".data" / name)
    fleet.start("b", forces=True)
    fleet.start(*"ac")
    fleet.check(*WORKERS, "gateway")
    admit_new_cluster(fleet)
    fleet.check()


@slow
def test_programs_without_a_login_end_when_tls_is_required(fleet: Fleet) -> None:
    fleet.place(*"abc")
    fleet.launch()
    fleet.stop()
    secure(fleet)
    # Start only two nodes, so that one address does not answer.
    fleet.start(*"ab")
    assert {name: fleet.programs[name].await_end() for name in WORKERS} == dict.fromkeys(WORKERS, 1)
    assert fleet.programs["writer"].await_end() == 1
    assert fleet.programs["gateway"].await_end() == 1
    fleet.programs["relay"].await_line("the outbox is not relayed: unauthorized")
    assert fleet.programs["relay"].await_end() == 1


@slow
def test_a_denied_relay_in_typescript_ends_only_if_it_is_awaited(fleet: Fleet, start: Start) -> None:
    fleet.place("a")
    secure(fleet)
    fleet.start()
    code = f'const {{ Relay, adapter }} = require("{SDK}/typescript/dist/outbox.js"); new Relay(adapter(() => []))'
    embedded, awaited = (start("node", "-e", code + end, WIBER_ADDR=fleet.addresses()) for end in ("", ".wait()"))
    assert awaited.await_end() == 1 and embedded.process.poll() is None


@slow
def test_workers_end_when_a_forced_cluster_has_only_one_of_their_addresses(fleet: Fleet) -> None:
    fleet.place(*"abc")
    fleet.launch()
    fleet.stop()
    del fleet.ports["b"], fleet.ports["c"]
    fleet.place(*"de")
    fleet.start("a", forces=True)
    fleet.start(*"de")
    fleet.check("gateway")
    admit_new_cluster(fleet)
    fleet.check("writer")
    assert {name: fleet.programs[name].process.wait(400) for name in WORKERS} == dict.fromkeys(WORKERS, 1)

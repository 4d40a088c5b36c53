"""Tests which servers receive a password from the Python and TypeScript libraries, and that the libraries never
print the password.
"""

import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from nodes import PATIENCE, SDK, Nodes
from test_manual import ISOLATED

SECRET = "swordfish"
#: In the test's own network, clients reach the node at both. It takes those at the first for programs of its own machine.
OWN, FAR = "10.62.0.1", "10.62.0.2"
#: Each program publishes where its user may and may not. It prints its errors and objects as a debugger would.
PYTHON = """
import wiber
def show(thing):
    print(repr(thing), getattr(thing, "__dict__", ""))
    if cause := getattr(thing, "__context__", None):
        show(cause)
for topic in "own", "other":
    try:
        client = wiber.Client(timeout=TIMEOUT)
        queue = wiber.Queue("q", client=client)
        for thing in client, client._cluster, queue, queue.job("j"), wiber.Worker(queue, print):
            show(thing)
        client.publish(topic, "x")
        print("stored in", topic)
    except Exception as error:
        show(error)
"""
TYPESCRIPT = """
import { inspect } from "node:util";
import { Client, Queue } from "wiber";
const show = (thing) => console.log(inspect(thing, { depth: 9, showHidden: true }), JSON.stringify(thing));
for (const topic of ["own", "other"]) {
  try {
    const client = new Client({ timeoutMs: TIMEOUT * 1000 });
    const queue = new Queue("q", { client });
    [client, queue, queue.job("j")].forEach(show);
    await client.publish(topic, "x");
    console.log("stored in", topic);
  } catch (error) {
    show(error);
  }
}
"""
PROGRAMS = [[sys.executable, "-c", PYTHON], ["node", "--input-type=module", "-e", TYPESCRIPT]]


def outputs(address: str, timeout: float, user: str = "shop") -> list[str]:
    """Returns what both programs print, which must not contain the password."""
    variables = ["env", f"WIBER_ADDR={address}", f"WIBER_USER={user}", f"WIBER_PASSWORD={SECRET * (user == 'shop')}"]
    commands = [[*variables, *words, code.replace("TIMEOUT", str(timeout))] for *words, code in PROGRAMS]
    runs = [
        subprocess.run(of, cwd=SDK, capture_output=True, text=True, timeout=PATIENCE, check=True) for of in commands
    ]
    texts = [run.stdout + run.stderr for run in runs]
    assert SECRET not in "".join(texts), texts
    return texts


def echo(host: str, seen: list[bytes], members: str = "") -> int:
    """Starts an echo server, and returns its port. If `members` is given, the server answers `NODES` like a node of
    a cluster with those members.
    """
    listener = socket.create_server((host, 0))

    def answer(connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(4_096):
                seen.append(data)
                connection.sendall(f"OK nodes c {members}\n".encode() if members and data == b"NODES\n" else data)

    def serve() -> None:
        while True:
            threading.Thread(target=answer, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    return int(listener.getsockname()[1])


@pytest.mark.parametrize(
    "address", [f"wiber://shop:{SECRET}@a:1", f"shop:{SECRET},1@a:1", f"a:1?password={SECRET}", "127.0.0.1:{}"]
)
def test_no_object_or_error_shows_the_password(address: str) -> None:
    for text in outputs(address.format(echo("127.0.0.1", [])), 0):
        assert "an address is host:port" in text or "is this the client port" in text


def test_a_password_in_the_name_of_the_user_is_not_shown() -> None:
    assert all("needs a password" in text for text in outputs("a:1", 0, f"shop:{SECRET}"))


def test_a_password_file_may_be_in_utf_16(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "password").write_text("from-the-file\r\n", "utf-16")
    monkeypatch.setenv("WIBER_PASSWORD_FILE", str(tmp_path / "password"))
    seen: list[bytes] = []
    texts = outputs(f"127.0.0.1:{echo('127.0.0.1', seen)}", 0)
    assert all("is this the client port" in text for text in texts), texts
    assert {line for line in b"".join(seen).splitlines() if b"AUTH" in line} == {b"AUTH shop from-the-file"}


def off_loopback(folder: Path) -> None:
    seen: list[bytes] = []
    for members in "", "n1=a:1":
        outputs(f"{FAR}:{echo(FAR, seen, members)}", 0)
    assert seen and SECRET.encode() not in b"".join(seen), seen

    nodes = Nodes(folder, 1)
    plain = f"nodes: [{{ id: n0, host: {OWN}, listen: 0.0.0.0, port: {nodes.ports[0]} }}]\n"
    nodes.config.write_text(plain)
    nodes.wiber("certs")
    (folder / "certs/user-shop.password").write_text(SECRET)
    users = "users:\n" + nodes.wiber("certs", "--user", "shop").replace("publish: []", "publish: [own]")
    for keys, hosts, expected in [
        (
            users + "insecure: true\ntrust_loopback: true",
            [OWN, FAR],
            ["sent unencrypted", "stored in own", "lacks the right"],
        ),
        (users + "tls: { dir: certs, trust_loopback: true }", [FAR], ["not sent without TLS"]),
        (users + "tls: { dir: certs, optional: true }", [FAR], ["without a login", "stored in other"]),
        ("insecure: true", [FAR], ["this node has no users"]),
    ]:
        nodes.config.write_text(plain + keys)
        nodes.start()
        nodes.ask("PUB ready x")
        for text in (text for host in hosts for text in outputs(f"{host}:{nodes.ports[0]}", 20)):
            assert all(words in text for words in expected), (keys, text)
            assert text.count("sent unencrypted") == ("sent unencrypted" in expected), text
        nodes.kill()


def test_off_loopback_only_a_node_with_users_and_without_tls_gets_the_password(tmp_path: Path) -> None:
    network = f'ip link set lo up; ip address add {OWN}/32 dev lo; ip address add {FAR}/32 dev lo; exec "$@"'
    subprocess.run([*ISOLATED, "sh", "-ec", network, "sh", sys.executable, __file__, tmp_path], check=True)


if __name__ == "__main__":
    off_loopback(Path(sys.argv[1]))

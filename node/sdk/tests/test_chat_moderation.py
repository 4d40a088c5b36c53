"""Tests the gateway's `--app-check` with the library of Standard Webhooks, and `--app-reports`."""

import base64
import json
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import wiber
from chat_users import Gateway, User
from conftest import Start
from nodes import BINARIES, PATIENCE, Nodes, wait_for
from standardwebhooks import Webhook

TALK = "dm:ada:bob"
CHECK_SECRET = "whsec_" + base64.b64encode(b"the secret of the check, 32 long").decode()


class Backend(ThreadingHTTPServer):
    """Refuses what has a word of `banned`, and holds `slow` until `release` is set."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.asked: list[Any] = []
        self.banned = ["turnip"]
        self.status = 200
        self.body = json.dumps({"reason": "No vegetables"}).encode()
        #: How many of the next requests get no answer, as on a connection that has just been closed.
        self.drops = 0
        self.release = threading.Event()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Backend

    def do_POST(self) -> None:
        asked = Webhook(CHECK_SECRET).verify(self.rfile.read(int(self.headers["content-length"])), dict(self.headers))
        self.server.asked.append(asked)
        assert self.headers["user-agent"], "firewalls refuse requests without this header"
        if self.server.drops:
            self.server.drops -= 1
            self.close_connection = True
            return
        if asked["data"] == "slow":
            self.server.release.wait(PATIENCE)
        is_banned = any(word in json.dumps(asked["data"]) for word in self.server.banned)
        self.send_response(403 if is_banned else self.server.status)
        self.send_header("content-length", str(len(self.server.body)))
        self.send_header("x-sloppy ", "a space before the colon,\r\n and a folded line")
        self.end_headers()
        self.wfile.write(self.server.body)

    def log_message(self, *_: object) -> None:
        """Keeps the tests' output clean."""


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    (tmp_path / "check.secret").write_text(f"\ufeff# the old one\r\n{'A' * 32}\r\n{CHECK_SECRET}\r\n")
    with Backend() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.release.set()
        server.shutdown()


def check_flags(backend: Backend, scheme: str = "http") -> list[str]:
    return [f"--app-check={scheme}://127.0.0.1:{backend.server_port}/check", "--app-check-secret-file=check.secret"]


@pytest.fixture
def gateway(own_node: Nodes, start: Start, tmp_path: Path, backend: Backend) -> Gateway:
    return Gateway(own_node, start, tmp_path, *check_flags(backend))


def test_nothing_that_the_check_refuses_is_stored(own_node: Nodes, gateway: Gateway, backend: Backend) -> None:
    ada = User(gateway, "ada")
    assert ada.send(TALK, "a carrot")["offset"] == 1
    assert backend.asked == [{"call": "send", "channel": TALK, "user": "ada", "id": "a-carrot", "data": "a carrot"}]
    refusals = [
        ada.call("send", channel=TALK, id="m", data="a turnip"),
        ada.call("send", channel=TALK, id="q", data={"of": "turnip"}, quiet=True, seen=0),
        ada.call("edit", channel=TALK, offset=1, id="e", data="a turnip"),
        ada.call("react", channel=TALK, offset=1, id="r", key="turnip"),
        ada.answer(ada.command("publish", channel=TALK, data="a turnip")),
    ]
    assert refusals == [{"code": 403, "message": "No vegetables", "temporary": False}] * 5
    assert [asked["call"] for asked in backend.asked] == ["send", "send", "send", "edit", "react", "publish"]
    assert ada.call("typing", channel=TALK) == {}
    stored = b"".join(path.read_bytes() for path in own_node.folder.rglob("*") if path.is_file())
    assert b"carrot" in stored
    assert b"turnip" not in stored


def test_a_repeat_stays_a_duplicate_whatever_the_check_says(gateway: Gateway, backend: Backend) -> None:
    ada = User(gateway, "ada")
    calls: list[tuple[str, dict[str, object]]] = [
        ("send", {"data": "a leek"}),
        ("edit", {"offset": 1, "data": "two leeks"}),
    ]
    for backend.banned, backend.status, is_repeat in ([], 200, False), (["leek"], 200, True), ([], 500, True):
        for offset, (method, keys) in enumerate(calls, 1):
            assert ada.call(method, channel=TALK, id="m", **keys) == {"offset": offset, "duplicate": is_repeat}
    assert ada.call("send", channel=TALK, id="m", data="another text")["code"] == 100


def test_a_slow_check_delays_only_the_later_sends_of_its_socket(gateway: Gateway, backend: Backend) -> None:
    ada, bob = User(gateway, "ada"), User(gateway, "bob")
    ada.send(TALK, "first")
    sends = [
        ada.begin("send", channel=TALK, id=f"m{at}", data=text) for at, text in enumerate(["slow", "turnip", "quick"])
    ]
    wait_for("all three checks", lambda: len(backend.asked) == 4)
    assert ada.call("typing", channel=TALK) == {}
    assert ada.call("read", channel=TALK, offset=1) == {"read": 1}
    assert len(ada.call("messages", channel=TALK)["messages"]) == len(ada.rows()) == 1
    assert bob.send(TALK, "from another socket")["offset"] == 2
    assert not any(map(ada.is_answered, sends))
    backend.release.set()
    assert [ada.answer(number).get("offset") for number in sends] == [3, None, 4]


def test_a_check_that_fails_stores_nothing_and_the_operator_is_told(
    own_node: Nodes, gateway: Gateway, backend: Backend
) -> None:
    ada = User(gateway, "ada")
    failures = [ada.send(TALK, "slow")]
    for backend.status in 302, 500:
        failures.append(ada.send(TALK, "hi"))
    assert [(failure["code"], failure["temporary"]) for failure in failures] == [(100, True)] * 3

    def metrics() -> str:
        return str(urllib.request.urlopen(f"{gateway.site}/api/metrics").read().decode())

    assert 'app_refusals_total{cause="check_failed"} 3' in metrics()
    status = [str(BINARIES / "wiber"), "status", f"--config={own_node.config}"]
    wait_for("the warning", lambda: b"--app-check" in subprocess.run(status, check=False, capture_output=True).stdout)
    backend.status = 204
    assert ada.send(TALK, "hi") == {"offset": 1, "duplicate": False}
    wait_for("the end of the outage", lambda: 'app_refusing_all{cause="check"} 0' in metrics())


def test_the_check_trusts_only_a_known_certificate(
    own_node: Nodes, start: Start, tmp_path: Path, backend: Backend
) -> None:
    for name in "known", "other":
        (tmp_path / name).mkdir()
        (tmp_path / name / "cluster.yaml").write_text(own_node.config.read_text())
        subprocess.run([str(BINARIES / "wiber"), "certs", f"--config={tmp_path / name}/cluster.yaml"], check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "known/certs/node-n0.pem", tmp_path / "known/certs/node-n0.key")
    backend.socket = context.wrap_socket(backend.socket, server_side=True)
    for name, code in ("other", 100), ("known", None):
        trusted = {"SSL_CERT_FILE": f"{name}/certs/ca.pem", "SSL_CERT_DIR": name}
        gateway = Gateway(own_node, start, tmp_path, *check_flags(backend, "https"), **trusted)
        assert User(gateway, "ada").send(TALK, "hi").get("code") == code


def test_the_check_trusts_a_self_signed_certificate_that_it_is_given(
    own_node: Nodes, start: Start, tmp_path: Path, backend: Backend
) -> None:
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=127.0.0.1"
    for name in "own", "other":
        words = [*request.split(), "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run(["openssl", *words], cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "own.pem", tmp_path / "own.key")
    backend.socket = context.wrap_socket(backend.socket, server_side=True)
    for name, code in ("other", 100), ("own", None):
        gateway = Gateway(own_node, start, tmp_path, *check_flags(backend, "https"), SSL_CERT_FILE=f"{name}.pem")
        assert User(gateway, "ada").send(TALK, "hi").get("code") == code


def test_a_closed_connection_fails_no_check_and_a_page_with_403_is_final_and_counted(
    gateway: Gateway, backend: Backend, tmp_path: Path
) -> None:
    ada = User(gateway, "ada")
    for name in "secret", "check.secret":
        assert (tmp_path / name).stat().st_mode & 0o007 == 0
    for backend.drops in 0, 1:
        assert "offset" in ada.send(TALK, f"after {backend.drops}")
    for backend.body in b"<h1>CSRF verification failed</h1>", b"{}":
        assert ada.send(TALK, "turnip") == {"code": 403, "message": "the application refuses this", "temporary": False}
    metrics = urllib.request.urlopen(f"{gateway.site}/api/metrics").read().decode()
    assert 'app_refusals_total{cause="check_not_json"} 1' in metrics
    assert 'app_refusals_total{cause="check"} 1' in metrics


def reports(node: Nodes) -> list[Any]:
    return [json.loads(record["text"]) for record in node.records("reports")]


def test_a_report_outlives_its_message_and_its_sender(own_node: Nodes, start: Start, tmp_path: Path) -> None:
    gateway = Gateway(own_node, start, tmp_path, "--app-reports=reports")
    ada, bob = User(gateway, "ada"), User(gateway, "bob")
    bob.send(TALK, "a threat")
    bob.call("edit", channel=TALK, offset=1, id="e", data={"text": "a joke"})
    assert User(gateway, "max").call("report", channel=TALK, offset=1, reason="?")["code"] == 103
    assert ada.call("report", channel=TALK, offset=2, reason="an edit")["code"] == 107
    assert ada.call("report", channel=TALK, offset=1, reason="x" * 1_025)["code"] == 107
    assert ada.call("report", channel=TALK, offset=1, reason="mine", queue="other")["code"] == 107
    for is_repeat in False, True:
        assert ada.call("report", channel=TALK, offset=1, reason="scary") == {"duplicate": is_repeat}
    bob.call("delete", channel=TALK, offset=1)
    own_node.wiber("users", "erase", "bob", "--rooms", "--yes")
    [job] = reports(own_node)
    assert [version["data"] for version in job.pop("versions")] == ["a threat", {"text": "a joke"}]
    assert job == {"channel": TALK, "offset": 1, "user": "bob", "reporter": "ada", "reason": "scary"}
    assert ada.send("reports", "hi")["code"] == 103


def test_a_report_has_each_of_many_large_versions_and_no_hidden_message(own_node: Nodes) -> None:
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        chat.add_participant("team", "bob")
        chat.send("team", "bob", "early")
        chat.add_participant("team", "ada")
        chat.send("team", "bob", "0")
        for version in range(1, 31):
            chat.edit("team", 2, f"{version} " + '"' * 60_000)
        own_node.wiber("chats", "report", "team", "ada", "2", "long", "--queue=reports")
        assert not chat.report("team", 2, "ada", "again", queue="reports")
        assert chat.report("team", 2, "ada", "again", queue="undeclared")
        with pytest.raises(wiber.Refused, match="no_such_message"):
            chat.report("team", 1, "ada", "hidden", queue="reports")
    versions = reports(own_node)[0]["versions"]
    assert [version["data"].split()[0] for version in versions] == list(map(str, range(31)))
    assert [versions[at].get("cut") for at in (0, 1, 30)] == [None, True, None]


def test_a_report_reads_only_the_newest_of_many_large_edits(own_node: Nodes) -> None:
    with wiber.Client(own_node.addresses) as client:
        chat = wiber.Chat(client=client)
        chat.send(TALK, "bob", "0")
        for version in range(1, 41):
            chat.edit(TALK, 1, f"{version} " + "x" * (1 << 19))
        assert chat.report(TALK, 1, "ada", "long", queue="reports")
    [job] = reports(own_node)
    assert job["versions_missing"]
    assert [version["data"].split()[0] for version in job["versions"]] == list(map(str, [0, *range(9, 41)]))

"""Tests that the library uses no cluster below log format 8. `old-cluster.test.mts` tests the same for TypeScript."""

import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import wiber
from nodes import PATIENCE


@contextmanager
def fake_node(formats: list[str], verbs: set[str]) -> Iterator[str]:
    """Yields the address of a node that answers `FORMAT` with each of `formats` in turn, and then with the last one
    again. It adds each verb that it gets to `verbs`.
    """
    answers = {"NODES": "OK nodes c", "CONNECTION": "OK named true", "READ": "OK read"}

    class Session(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            for command in self.rfile:
                verb = command.split()[0].decode()
                verbs.add(verb)
                answer = formats[0] if verb == "FORMAT" else answers.get(verb, "ERR unknown")
                if verb == "FORMAT" and len(formats) > 1:
                    del formats[0]
                self.wfile.write(f"{answer}\n".encode())

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Session) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def test_a_cluster_is_used_only_once_it_has_format_8() -> None:
    for answer, found in ("OK format 7", "7"), ("ERR unknown", "4 or older"):
        verbs = set[str]()
        problem = f"the cluster has log format {found}, but this program needs format 8: upgrade the nodes$"
        with fake_node([answer], verbs) as address, wiber.Client(address, timeout=0.1) as client:
            for call in client.publish, client.subscribe:
                with pytest.raises(wiber.Unavailable, match=problem):
                    call("t")
        assert verbs == {"NODES", "FORMAT"}
    founding = ["OK format 1", "OK format 1", "OK format 8"]
    with fake_node(founding, set()) as address, wiber.Client(address, timeout=PATIENCE) as client:
        assert client.read("t") == []

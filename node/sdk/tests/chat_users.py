"""A gateway with a users' port, and users who speak its protocol one command at a time."""

import json
from pathlib import Path
from typing import Any

import wiber
from conftest import Start
from nodes import BINARIES, PATIENCE, Nodes, wait_for
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

SECRET = "s" * 32
CALLS = ["participants", "leave", "block", "unblock", "delete", "edit", "react", "set", "blocks", "report"]


class Gateway:
    def __init__(self, nodes: Nodes, start: Start, folder: Path, *flags: str, **variables: str) -> None:
        nodes.await_ready()
        (folder / "secret").write_text(SECRET)
        own = "--bind 127.0.0.1 --port 0 --app-port 0 --app-secret-file secret --app-limit messages=1000,reads=10000"
        # The tests use `site` without a token.
        variables["WIBER_INSECURE"] = "true"
        self.program = start(
            str(BINARIES / "wiber-gateway"), f"--config={nodes.config}", *own.split(), *flags, **variables
        )
        self.site = self.program.await_line("Wiber:").rstrip("/")
        self.url = self.program.await_line("Wiber for users:")


class User:
    def __init__(self, gateway: Gateway, name: str) -> None:
        self.pushes: list[Any] = []
        self._replies: dict[int, Any] = {}
        self._last_id = 0
        token = wiber.user_token(name, SECRET, claims={"calls": CALLS})

        def is_connected() -> bool:
            self._socket = connect(gateway.url, proxy=None, max_queue=None, legacy=True)
            self._socket.send(json.dumps({"id": 1_000_000, "connect": {"token": token}}))
            try:
                return "connect" in json.loads(self._socket.recv(PATIENCE))
            except ConnectionClosed:
                # The gateway is not ready yet.
                return False

        wait_for(f"the socket of {name}", is_connected)

    def _receive(self) -> None:
        for line in str(self._socket.recv(PATIENCE)).splitlines():
            reply = json.loads(line)
            if "push" in reply:
                self.pushes.append(reply["push"].get("pub"))
            elif reply:
                self._replies[reply["id"]] = reply
            else:
                self._socket.send("{}")

    def begin(self, method: str, **data: object) -> int:
        """Sends a call, and returns its number for `answer`."""
        return self.command("rpc", method=method, data=data)

    def command(self, name: str, **keys: object) -> int:
        self._last_id += 1
        self._socket.send(json.dumps({"id": self._last_id, name: keys}))
        return self._last_id

    def is_answered(self, number: int) -> bool:
        return number in self._replies

    def answer(self, number: int) -> Any:
        """Returns the result of a call, or its error with `code` and `message`."""
        while not self.is_answered(number):
            self._receive()
        reply = self._replies[number]
        return reply["rpc"]["data"] if "rpc" in reply else reply.get("error")

    def call(self, method: str, **data: object) -> Any:
        return self.answer(self.begin(method, **data))

    def send(self, channel: str, text: str) -> Any:
        return self.call("send", channel=channel, id=text.replace(" ", "-"), data=text)

    def subscribe(self, channel: str) -> None:
        assert self.answer(self.command("subscribe", channel=channel)) is None

    def next_news(self) -> Any:
        while not self.pushes:
            self._receive()
        return self.pushes.pop(0)["data"]

    def rows(self) -> dict[str, Any]:
        return {row["channel"]: row for row in self.call("conversations", limit=200)["conversations"]}

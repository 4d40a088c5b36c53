"""Plays a script against two servers in lockstep.

nats-server answers a call first, and applies acknowledgements, removals and deliveries afterwards. So after each
call, the player polls both servers for the state of the stream and its consumers, until the states and the
received messages agree. A difference counts only if it is still there at the timeout.
"""

import asyncio
import itertools
import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from client import Client
from differences import OUTCOME, Difference, compare
from rules import is_listed
from script import CONNECT, Ack, Call, Line, Publish, Script, Wait, fill

# The length of a tick. It must be whole seconds, because nats-server rounds a time to live down to seconds.
TICK_S = 3
AGREEMENT_TICKS = 0.15
# The timeout for requests that a server always answers. Exceeding it fails the run.
BARRIER_TIMEOUT_S = 120
STATE_REQUESTS = ("STREAM.INFO", "CONSUMER.LIST")
# Give all names the same length, because a subject's length counts towards byte limits.
NAMES = (f"q{number:06}" for number in itertools.count())

Ports = tuple[int, int]


@dataclass
class Result:
    """The result of one run. `differences` lists the differences that no rule allows, as (number of calls made so
    far, difference).
    """

    script: Script
    differences: list[tuple[int, Difference]] = field(default_factory=list)
    transcript: list[str] = field(default_factory=list)
    calls: int = 0
    # The state fields in which the two servers are expected to differ, because of an allowed difference in an earlier
    # call.
    listed: set[str] = field(default_factory=set)


class Player:
    """Runs a script once. `slowness` multiplies all durations."""

    def __init__(self, script: Script, ports: Ports, slowness: int) -> None:
        self.script, self.ports, self.tick_s = script, ports, TICK_S * slowness
        # The pause after each call in a slowed replay. Without it, the servers can appear to agree while both still
        # have background work to do.
        self.quiet_s = 0.015 * (slowness - 1)
        self.name = next(NAMES)
        self.changed = asyncio.Event()
        self.clients = Client(self.changed), Client(self.changed)
        # Query the state over separate connections, because a script can close its own connection.
        self.observers = Client(self.changed), Client(self.changed)
        self.deliveries: list[tuple[str, str]] = []
        self.result = Result(script)

    def fill(self, text: str) -> str:
        return fill(text, self.name, self.tick_s)

    async def play(self) -> Result:
        for client, observer, port in zip(self.clients, self.observers, self.ports, strict=True):
            await client.open(port, self.script.connect)
            await observer.open(port, f"{CONNECT}\r\nSUB _INBOX.state.{self.name} state")
        self.result.transcript.append(f"> {self.script.connect}")
        for call in self.script.calls:
            self.result.calls += 1
            text = await self.send(call)
            found = await self.settle(text)
            self.record(text, found)
            if any(difference.diverges for difference in found) or any(client.closed for client in self.clients):
                break
        subjects = {call.subject for call in self.script.calls if isinstance(call, Publish)}
        for subject in subjects:
            if subject.startswith("$JS.API.STREAM.CREATE."):
                await self.observe("", subject.replace("CREATE", "DELETE"))
        for client in self.clients + self.observers:
            client.transport.close()
        return self.result

    async def until(self, condition: Callable[[], bool], timeout_s: float = BARRIER_TIMEOUT_S) -> None:
        async with asyncio.timeout(timeout_s):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

    async def send(self, call: Call) -> str:
        """Makes a call and waits for its answers. Returns the call as text."""
        sid = str(self.result.calls)
        inbox = f"_INBOX.{self.name}.{sid}"
        match call:
            case Wait():
                await asyncio.sleep(call.ticks * self.tick_s)
                return f"wait {call.ticks * self.tick_s:g}s"
            case Line():
                for client in self.clients:
                    client.send(self.fill(call.text))
                await self.answers(call.answers)
                return self.fill(call.text)
            case Ack():
                if not self.deliveries:
                    return "(no delivery to acknowledge)"
                subjects = self.deliveries[call.delivery % len(self.deliveries)]
                for client, subject in zip(self.clients, subjects, strict=True):
                    client.send(f"SUB {inbox} {sid}")
                    client.publish(subject, inbox, self.fill(call.body))
                await self.answers(0 if call.body.startswith("+NXT") else 1)
                return f"ack {self.fill(call.body)} to {subjects[0]}"
            case Publish():
                subject, body, headers = map(self.fill, (call.subject, call.body, "\r\n".join(call.headers)))
                reply = inbox if call.reply is None else self.fill(call.reply)
                for client in self.clients:
                    client.send(f"SUB {inbox} {sid}")
                    client.publish(subject, reply, body, headers)
                await self.answers(call.answers)
                parts = subject, *headers.split("\r\n"), body, "" if reply == inbox else f"(reply to '{reply}')"
                return " | ".join(filter(None, parts))

    async def answers(self, count: int) -> None:
        """Waits until both servers have read the request, and at least one has answered with `count` messages or a
        final status.
        """

        def answered(client: Client) -> bool:
            statuses = [message.get("status", "100") for messages in client.messages.values() for message in messages]
            return len(statuses) >= count or any(not status.startswith("100") for status in statuses)

        for client in self.clients:
            client.ping()
        await self.until(lambda: all(client.closed or client.open_pings <= 0 for client in self.clients))
        # Some calls get no answer from either server.
        with suppress(TimeoutError):
            await self.until(lambda: any(map(answered, self.clients)), 2 * self.tick_s)

    async def observe(self, call: str, subject: str) -> list[Difference]:
        """Sends a request outside the script, and compares the answers."""
        for observer in self.observers:
            observer.messages.clear()
            observer.publish(self.fill(subject), f"_INBOX.state.{self.name}")
        await self.until(lambda: all(observer.messages for observer in self.observers))
        return list(compare(call, *(observer.messages for observer in self.observers)))

    async def settle(self, call: str) -> list[Difference]:
        """Waits until the servers agree. Returns the differences that remain, including those that a rule allows."""
        await asyncio.sleep(self.quiet_s)
        deadline = time.monotonic() + AGREEMENT_TICKS * self.tick_s
        pause_s = 0.002
        while True:
            last_round = time.monotonic() > deadline
            state = []
            for request in STATE_REQUESTS if self.script.stream else ():
                state += await self.observe(call, f"$JS.API.{request}.{self.script.stream}")
            found = list(compare(call, *(client.messages for client in self.clients)))
            if not any(difference.diverges for difference in found):
                found += state
            if last_round or not any(map(self.is_new, found)):
                return found
            await asyncio.sleep(min(pause_s, deadline - time.monotonic()))
            pause_s *= 4

    def is_new(self, found: Difference) -> bool:
        """Returns whether to report this difference. A field of the state is reported only the first time that it
        differs.
        """
        paths = self.result.listed | {difference.path for _, difference in self.result.differences}
        known = (path.removeprefix("consumers.") for path in paths)
        is_first = found.path == OUTCOME or found.path.removeprefix("consumers.") not in known
        return is_first and not is_listed(found, self.result.transcript)

    def record(self, call: str, found: list[Difference]) -> None:
        theirs, ours = self.clients
        lines = self.result.transcript
        lines.append(f"> {call}")
        for sid in sorted(theirs.messages):
            lines += (f"    < {json.dumps(message)}" for message in theirs.messages[sid])
            self.deliveries += zip(theirs.ack_subjects[sid], ours.ack_subjects[sid], strict=False)
        for difference in filter(self.is_new, found):
            self.result.differences.append((self.result.calls, difference))
            lines.append(f"    ! {difference.path}: nats-server: {difference.theirs}; Wiber: {difference.ours}")
        self.result.listed |= {item.path for item in found if "." in item.path and is_listed(item, lines)}
        for client in self.clients:
            client.messages.clear()
            client.ack_subjects.clear()

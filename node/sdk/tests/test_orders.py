"""Processes orders while workers and leaders are being killed. Each order has three steps, 20 child jobs and a
signal.

`./dev trials` sets `WIBER_ORDERS` to 1,000.
"""

import json
import os
import random
import sys
import time
import urllib.request

import wiber
from conftest import Program, Start
from nodes import PATIENCE, SDK, Nodes, wait_for

COUNT = int(os.environ.get("WIBER_ORDERS", "20"))
#: After each round of orders, a worker is killed, and after every second one the leader, too.
ROUND = min(COUNT // 2, 50)


def leader_of(nodes: Nodes) -> int:
    def leads(at: int) -> bool:
        return bool(
            json.load(urllib.request.urlopen(f"http://127.0.0.1:{nodes.ports[at] + 100}/status"))["role"] == "leader"
        )

    return wait_for("a leader", lambda: list(filter(leads, nodes.processes)))[0]


def test_each_order_has_one_charge_and_one_result(nodes: Nodes, start: Start) -> None:
    def work(*options: str) -> Program:
        command = sys.executable, "-m", "wiber", "work", str(SDK / "tests/orders.py"), *options
        return start(*command, WIBER_ADDR=nodes.addresses)

    def said(start: str) -> list[str]:
        return [text for worker in workers for text in worker.said(start)]

    def await_charges(count: int) -> None:
        wait_for("the charges", lambda: len(said("charge")) >= count)

    nodes.start()
    nodes.await_ready()
    client, jobs, began = wiber.Client(nodes.addresses, timeout=PATIENCE), list[wiber.JobHandle](), time.monotonic()
    orders, workers = wiber.Queue("orders", client=client), [work("--concurrency=8"), work("--concurrency=8")]
    for turn, first in enumerate(range(0, COUNT, ROUND)):
        numbers = range(first, min(first + ROUND, COUNT))
        jobs += orders.enqueue_many(({"order": number} for number in numbers), name="orders.fulfil")
        await_charges(random.choice(numbers) + 1)
        workers[-2].process.kill()
        workers.append(work("--processes=2" if turn % 4 == 3 else "--concurrency=8"))
        if turn % 2:
            nodes.kill(leader := leader_of(nodes))
            nodes.start(leader)
        for number in numbers:
            jobs[number].signal("signed", number)

    tokens = [job.result(5 * PATIENCE) for job in jobs]
    assert [int(token.split()[0]) for token in tokens] == list(range(COUNT))
    assert [step["value"] for job in jobs for step in job.steps() if step["name"] == "charge"] == tokens
    assert set(said("seen")) == set(tokens)
    for topic in "charges", "shipped", "receipts":
        assert sorted(record["text"] for record in nodes.records(topic)) == sorted(tokens), topic
    parts = wiber.Queue("parts", client=client).counts()
    assert sum(parts.values()) == parts["done"] == 20 * COUNT
    kills, repeats = len(workers) - 2, len(said("charge")) - COUNT
    print(f"{COUNT} orders in {time.monotonic() - began:.0f} s; {kills} workers and {kills // 2} leaders were killed")
    print(f"{repeats} charges were interrupted before they were stored, and ran again")

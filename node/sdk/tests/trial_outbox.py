"""The long trials and the measurements of the outbox. `./dev outbox` runs them."""

import random
import signal
import statistics
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import psycopg
import pytest
import wiber
from conftest import Start
from nodes import PATIENCE, Nodes, wait_for
from outboxes import RELAYS, Shop, kill
from postgres import Postgres, running_postgres

_KEYS = 4


@pytest.fixture
def postgres() -> Iterator[Postgres]:
    with running_postgres(
        "--shared_preload_libraries=pg_stat_statements", "--pg_stat_statements.track_planning=on"
    ) as postgres:
        yield postgres


@pytest.fixture
def shop(postgres: Postgres, nodes: Nodes, start: Start) -> Shop:
    nodes.start()
    return Shop(postgres.new_schema(), nodes, start)


def write_orders(shop: Shop, stopping: threading.Event) -> Counter[str]:
    """Runs transactions until `stopping` is set. Each transaction increments a counter in a locked row, and
    enqueues a job with the new count. The final counters therefore show which jobs must exist.
    """
    ends = Counter[str]()
    while not stopping.wait(0.1):
        try:
            with psycopg.connect(shop.url) as tx:
                while not stopping.is_set():
                    key, end = random.randrange(_KEYS), "rollback" if random.random() < 0.2 else "commit"
                    [(count,)] = tx.execute("update orders set count = count + 1 where key = %s returning count", [key])
                    shop.queue.enqueue([key, count, end], key=key, tx=tx)
                    time.sleep(random.expovariate(100))
                    getattr(tx, end)()
                    ends[end] += 1
        except psycopg.OperationalError:
            ends["no database"] += 1
    return ends


def test_faults(shop: Shop, postgres: Postgres, nodes: Nodes) -> None:
    shop.sql(f"create table orders as select generate_series(0, {_KEYS - 1}) as key, 0 as count")
    relays = {language: shop.relay(language) for language in RELAYS}
    stopping, faults = (
        threading.Event(),
        ["relay"] * 30 + ["frozen relay", "node", "frozen node", "all nodes", "database"] * 6,
    )
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write_orders, shop, stopping) for _ in range(3)]
        try:
            for fault in random.sample(faults, len(faults)):
                time.sleep(random.uniform(0.5, 3))
                language, at = random.choice(list(RELAYS)), random.randrange(3)
                if fault == "relay":
                    kill(relays[language])
                    relays[language] = shop.relay(language)
                elif fault.startswith("frozen"):
                    process = relays[language].process if fault == "frozen relay" else nodes.processes[at]
                    process.send_signal(signal.SIGSTOP)
                    time.sleep(3)
                    process.send_signal(signal.SIGCONT)
                elif fault == "database":
                    postgres.crash()
                    postgres.start()
                else:
                    which = [at] if fault == "node" else []
                    nodes.kill(*which)
                    nodes.start(*which)
        finally:
            stopping.set()
    jobs = shop.drained()
    for key, count in shop.sql("select key, count from orders"):
        assert count and [job for job in jobs if job[0] == key] == [[key, at + 1, "commit"] for at in range(count)]
    print(f"\n{len(jobs)} jobs; {sum((writer.result() for writer in writers), Counter[str]())}; {Counter(faults)}")


def test_an_outage_beyond_the_window_of_ids(postgres: Postgres, nodes: Nodes, start: Start) -> None:
    nodes.start()
    shops = {language: Shop(postgres.new_schema(), nodes, start, language) for language in RELAYS}
    for language, shop in shops.items():
        with shop.failing_deletes():
            shop.enqueue(*range(10))
            relay = shop.relay(language)
            relay.await_line("the outbox is not relayed: no delete")
            kill(relay)
        shop.enqueue(*range(10, 20))
    probe = wiber.Queue("probe", client=shop.client)
    probe.enqueue(id="probe")
    for _ in range(66):
        time.sleep(10)
        probe.enqueue()
    assert not probe.enqueue(id="probe").duplicate, "the cluster still knows the ids"
    for language, shop in shops.items():
        assert (shop.status().waiting, len(shop.stored())) == (20, 10)
        shop.relay(language)
        shop.relay(language)
        assert shop.drained() == list(range(20))


@pytest.mark.parametrize("language", RELAYS)
def test_speed(shop: Shop, language: str) -> None:
    shop.sql("create extension pg_stat_statements")
    shop.relay(language)
    starts, latencies = SimpleQueue[float](), list[float]()
    with wiber.Worker(shop.queue, lambda _: starts.put(time.monotonic())), psycopg.connect(shop.url) as tx:
        for _ in range(201):
            time.sleep(random.uniform(0, 0.025))
            shop.queue.enqueue("x" * 100, tx=tx)
            began = time.monotonic()
            tx.commit()
            latencies.append((starts.get(timeout=PATIENCE) - began) * 1000)
    shop.sql("select pg_stat_statements_reset()")
    time.sleep(5)
    [(calls, busy_ms)] = shop.sql("select sum(calls), sum(total_plan_time + total_exec_time) from pg_stat_statements")
    count = len(shop.enqueue(*["x" * 100] * 100_000))
    began = time.monotonic()
    wait_for("the jobs", lambda: shop.queue.counts()["waiting"] == count)
    rate, percentiles = count / (time.monotonic() - began), statistics.quantiles(latencies[1:], n=100)
    print(
        f"\n{language}: from commit to handler {percentiles[49]:.0f} ms, p99 {percentiles[98]:.0f} ms; {rate:.0f} jobs/s"
    )
    print(f"idle: {calls / 5:.0f} queries/s of {busy_ms / int(calls):.2f} ms")
    assert percentiles[49] <= 50 and rate >= 5_000 and calls / 5 <= 50

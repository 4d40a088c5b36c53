"""Tests the outbox with each database driver, and its relay in both Python and TypeScript. The long-running tests
are in `trial_outbox.py`.
"""

import asyncio
import json
import os
import re
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path

import psycopg
import pytest
import sqlalchemy
import wiber
from conftest import Start
from nodes import PATIENCE, Nodes, wait_for
from outboxes import RELAYS, Shop, kill
from postgres import Postgres, running_postgres, sql
from psycopg.rows import dict_row
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker
from wiber import outbox

each_relay = pytest.mark.parametrize("language", RELAYS)


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with running_postgres("--fsync=off") as postgres:
        yield postgres


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Nodes]:
    node = Nodes(tmp_path, 1)
    try:
        node.start()
        node.ask("PUB ready yes")
        yield node
    finally:
        node.end()


@pytest.fixture
def shop(postgres: Postgres, node: Nodes, start: Start) -> Shop:
    return Shop(postgres.new_schema(), node, start)


def test_each_driver_enqueues_exactly_if_it_commits(shop: Shop) -> None:
    url, queue = shop.url.replace("postgresql:", "postgresql+psycopg:"), shop.queue
    engine = sqlalchemy.create_engine(url)
    orders, users = (sqlalchemy.Table(name, sqlalchemy.MetaData()) for name in ("orders", "users"))
    shop.nodes.kill()

    async def with_async_drivers() -> None:
        async_engine = create_async_engine(url)
        for tx in (
            await psycopg.AsyncConnection.connect(shop.url, cursor_factory=psycopg.AsyncRawCursor),
            await async_engine.connect(),
            AsyncSession(async_engine),
            AsyncSession(binds={orders: async_engine}),
        ):
            await outbox.acreate_table(tx)
            with pytest.raises(TypeError, match="aenqueue"):
                queue.enqueue("blocking", tx=tx)
            await queue.aenqueue("rolled back", tx=tx)
            await tx.rollback()
            await queue.aenqueue_many(["async"], tx=tx)
            await tx.commit()
            await tx.close()
        await async_engine.dispose()

    asyncio.run(with_async_drivers())
    unusual = psycopg.connect(shop.url, row_factory=dict_row, cursor_factory=psycopg.RawCursor)
    for tx in unusual, engine.connect(), scoped_session(sessionmaker(engine)), sessionmaker(binds={orders: engine})():
        queue.enqueue("rolled back", tx=tx)
        tx.rollback()
        queue.enqueue(b"\0\xff?%s", tx=tx)
        tx.commit()
        tx.close()
    with pytest.raises(TypeError, match="2 databases.*bind_arguments"):
        queue.enqueue("which", tx=sessionmaker(binds={orders: engine, users: sqlalchemy.create_engine(url)})())
    with pytest.raises(TypeError, match="not Engine"):
        queue.enqueue("no transaction", tx=engine)
    with pytest.raises(TypeError, match="tx"):
        queue.message("no row", tx=engine)
    with outbox.Relay(engine.connect, client=shop.client):
        shop.nodes.start()
        assert shop.drained() == ["async"] * 4 + [b"\0\xff?%s"] * 4


def test_a_task_in_sqlite_can_be_awaited_before_it_is_relayed(node: Nodes, tmp_path: Path) -> None:
    queue = wiber.Queue("sums", client=wiber.Client(node.addresses, timeout=PATIENCE))

    def connect() -> sqlite3.Connection:
        return sqlite3.connect(tmp_path / "shop.db", timeout=PATIENCE)

    @queue.task
    def double(number: int) -> int:
        return 2 * number

    with closing(connect()) as tx:
        outbox.create_table(tx)
        double.options(tx=tx).enqueue(1)
        tx.rollback()
        job = double.options(tx=tx).enqueue(21)
        tx.commit()
    with pytest.raises(wiber.TimedOut):
        job.result(0.2)
    with ThreadPoolExecutor() as pool:
        result = pool.submit(job.result, PATIENCE)
        with outbox.Relay(connect, client=queue.client), wiber.Worker(queue, [double]):
            assert result.result() == 42
    assert len(node.records("sums")) == 1


def test_the_connection_of_a_relay_is_no_transaction(shop: Shop) -> None:
    shared = psycopg.connect(shop.url)
    with outbox.Relay(lambda: shared, client=shop.client):
        shop.enqueue("committed")
        assert shop.drained() == ["committed"]
        with pytest.raises(TypeError, match="a connection of its own"):
            shop.queue.enqueue("could not be rolled back", tx=shared)


def test_a_failed_health_check_leaves_no_transaction_open(postgres: Postgres) -> None:
    with psycopg.connect(postgres.new_schema()) as connection:
        with pytest.raises(psycopg.errors.UndefinedTable):
            outbox.status(connection)
        outbox.create_table(connection)
        assert outbox.status(connection).waiting == 0


def test_python_relays_what_typescript_writes(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    shop.sql("drop table wiber_outbox, wiber_outbox_state")
    writer = shop.relay("typescript", "write", "mails")
    assert writer.await_line("waiting") == "4"
    assert json.loads(writer.await_line("schema")) == [outbox.schema(), outbox.schema("sqlite")]
    assert len(writer.said("no relay has served")) == 1
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("wiber.jobs.outbox.writing._reports._quiet_until", {})
        shop.enqueue("python")
    assert "no relay has served" in caplog.text and shop.status().unserved > 3600
    with (
        outbox.Relay(lambda: psycopg.connect(shop.url), client=shop.client),
        wiber.Worker(shop.queue, lambda job: job.key),
    ):
        assert writer.await_line("result") == "a b"
    assert shop.drained() == [b"\0\xff", {"end": "commit"}, "task", "grüß", "python"]
    assert shop.status().unserved < 3600


@each_relay
def test_the_position_guards_where_ids_do_not(shop: Shop, language: str) -> None:
    with shop.failing_deletes():
        shop.enqueue(1, 2)
        relay = shop.relay(language)
        wait_for("the batch", shop.stored)
        relay.await_line("the outbox is not relayed: no delete")
        # Change the job ids, so that the cluster cannot recognise the rows as duplicates. This simulates ids that have
        # expired from the deduplication window.
        shop.sql("update wiber_outbox set job_id = job_id || 'x'")
    assert shop.drained() == [1, 2]
    with psycopg.connect(shop.url) as late:
        shop.queue.enqueue("late", tx=late)
        shop.enqueue(3, shop.queue.message(4, id="twice"), shop.queue.message(4, id="twice"), 5)
        assert shop.drained() == [1, 2, 3, 4, 5]
    assert shop.drained() == [1, 2, 3, 4, 5, "late"]
    assert shop.sql("select * from wiber_outbox") == []


@each_relay
def test_the_options_of_a_job_arrive(shop: Shop, language: str) -> None:
    shop.queue = wiber.Queue("mails", client=shop.client, max_deliveries=7)
    options = {"key": "a b", "name": "greet", "priority": -2, "max_deliveries": 3, "unique": "u"}
    first, duplicate = shop.enqueue("first", "duplicate", headers={"h": "v w"}, ttl=3600, **options)
    replaced, _ = shop.enqueue("old", "new", unique="r", on_duplicate="replace", delay=9000, max_delay=9900)
    [overdue] = shop.enqueue("overdue", delay=3000)
    shop.enqueue(shop.queue.message("later", id="later", delay=9000))
    shop.sql("update wiber_outbox set created_ms = created_ms - 3600000")
    shop.enqueue(shop.queue.message("later", id="later", delay=9000))
    shop.relay(language).await_line("the outbox is behind")
    shop.drained()
    assert options.items() <= (first.get() or {}).items()
    assert (replaced.state(), shop.status().set_aside) == ("cancelled", 0)
    assert sorted(str(job["text"]) for job in shop.queue.search(state="delayed") if job["id"] != overdue.id) == [
        "later",
        "new",
    ]
    assert '"max_deliveries":7' in shop.nodes.ask("GROUPS mails")[0]
    with wiber.Worker(shop.queue, lambda job: [job.data, job.headers.get("h")]):
        assert [duplicate.result(PATIENCE), overdue.result(PATIENCE)] == [["first", "v w"], ["overdue", None]]


@each_relay
def test_a_refused_row_blocks_no_other(shop: Shop, language: str) -> None:
    message, full = shop.queue.message, wiber.Queue("full", client=shop.client)
    full.declare()
    shop.nodes.ask("TOPIC full --set --max-records 1 --discard new")
    with psycopg.connect(shop.url) as tx:
        full.enqueue_many(["a", "b", "c"], tx=tx)
        wiber.Queue("ordered", order="key").enqueue(tx=tx, priority=1)
        wiber.Queue("wrong", rate="fast").enqueue(tx=tx)
    shop.enqueue(1, os.urandom(3 << 20), message(2, id="a"), message("other", id="a"), 3, message(key="k" * 300), 4)
    shop.enqueue(message(5, key="k", expect_key=0), message(key="k", expect_key=0), message(7, id="edited"), 6)
    shop.sql("update wiber_outbox set job_id = 'two words' where job_id = 'edited'")
    relay = shop.relay(language)
    wait_for("the other rows", lambda: shop.status().waiting == 2)
    assert shop.stored() == [1, 2, 3, 4, 5, 6]
    causes = [error.split()[0] for (error,) in shop.sql("select error from wiber_outbox where error > '' order by seq")]
    assert causes == ["bad_priority", "usage:", "too_large", "id_conflict", "usage:", "key_mismatch", "the"]
    assert len(relay.said("the job ")) == shop.status().set_aside == 7
    assert "topic_full" in relay.await_line("the jobs of full wait")
    shop.nodes.ask("TOPIC full --set --max-records none")
    shop.sql("update wiber_outbox set job_id = 'mended', error = null where job_id = 'two words'")
    assert shop.drained() == [1, 2, 3, 4, 5, 6, 7]
    assert [record["text"] for record in shop.nodes.records("full")] == ["a", "b", "c"]


def test_competing_relays_outlast_a_crash_of_the_database(shop: Shop, postgres: Postgres) -> None:
    relays = [shop.relay(language) for language in RELAYS]
    for relay in relays:
        relay.await_line("started")
    for first in range(0, 2400, 200):
        shop.enqueue(*range(first, first + 200))
        if first == 1000:
            postgres.crash()
            postgres.start()
    assert shop.drained() == list(range(2400))
    assert [relay.process.poll() for relay in relays] == [None, None]


def test_a_promoted_standby_neither_doubles_nor_loses_a_job(node: Nodes, start: Start) -> None:
    with running_postgres("--fsync=off") as postgres:
        shops = {language: Shop(postgres.new_schema(), node, start, language) for language in RELAYS}
        for shop in shops.values():
            shop.enqueue("comes back", *(shop.queue.message(id, delay=9000) for id in ("delayed", "cancelled")))
        postgres.make_standby()
        for language, shop in shops.items():
            relay = shop.relay(language)
            shop.drained()
            shop.queue.cancel_matching(find="cancelled")
            shop.enqueue(*["lost commit"] * 50)
            shop.drained()
            kill(relay)
        postgres.fail_over()
        for language, shop in shops.items():
            assert shop.status().waiting == 3
            shop.enqueue("new")
            # The database failover lost some rows, and the new row has reused the `seq` number of a lost one. The
            # relay's saved position still contains that number.
            assert shop.sql("select max(seq) <= 53 from wiber_outbox") == [(True,)]
            shop.relay(language)
            assert shop.drained() == ["comes back", *["lost commit"] * 50, "new"]
            assert (shop.queue.counts()["delayed"], shop.status().set_aside) == (1, 0)


@each_relay
def test_after_a_restore_the_relay_waits_to_be_told(shop: Shop, language: str) -> None:
    relay, since = shop.relay(language, "3600"), datetime.fromtimestamp(time.time() - 600, timezone.utc)
    for data in "expired", "in the backup", "last in the backup":
        shop.enqueue(data)
        shop.drained()
    shop.sql("update wiber_outbox set relayed_ms = 1 where body = 'expired'")
    shop.nodes.wiber("backup", "backup")
    shop.enqueue("lost")
    shop.drained()
    shop.nodes.kill()
    shop.enqueue("meanwhile")
    shop.nodes.wiber("restore", "backup", "--replace")
    shop.nodes.start()
    relay.await_line("the outbox is not relayed: it belongs to the cluster")
    assert (shop.status().waiting, len(shop.stored())) == (1, 3)
    with psycopg.connect(shop.url) as connection:
        if language == "python":
            assert outbox.resume(connection, since, client=shop.client) == 3
        else:
            assert shop.relay(language, "resume", since.isoformat()).await_line("again") == "3"
        assert shop.drained() == ["expired", "in the backup", "last in the backup", "lost", "meanwhile"]
        assert outbox.resume(connection, since, client=shop.client) == 0
    assert shop.sql("select count(*) from wiber_outbox") == [(4,)]


def test_each_table_and_each_renewed_copy_has_its_own_identity(shop: Shop, postgres: Postgres) -> None:
    other, query = postgres.new_schema(), "select identity from wiber_outbox_state"
    with closing(psycopg.connect(other)) as connection:
        outbox.create_table(connection)
        identities = shop.sql(query) + sql(other, query)
        outbox.renew_identity(connection)
    assert shop.relay("typescript", "renew").await_end() == 0
    assert len({*identities, *shop.sql(query), *sql(other, query)}) == 4


def test_the_command_runs_a_relay_beside_its_workers(shop: Shop, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(
        "import psycopg, wiber\n"
        f"relay = wiber.outbox.Relay(lambda: psycopg.connect({shop.url!r}))\n"
        "wiber.Queue('mails').worker(lambda job: job.data)\n"
    )
    worker = start(sys.executable, "-m", "wiber", "work", "app", WIBER_ADDR=shop.nodes.addresses)
    assert shop.enqueue("echo")[0].result(PATIENCE) == "echo"
    worker.process.terminate()
    assert worker.await_end() == 0


@each_relay
def test_a_missing_right_is_reported_and_loses_no_row(shop: Shop, start: Start, language: str) -> None:
    shop.nodes.kill()
    shop.nodes.wiber("certs")
    [digest] = re.findall(r"sha256:\w+", shop.nodes.wiber("certs", "--user", "relay"))
    user = {
        "name": "relay",
        "password_hash": digest,
        "publish": ["mails", "wiber.outbox"],
        "subscribe": ["wiber.outbox"],
    }
    with shop.nodes.config.open("a") as config:
        config.write(f"tls: {{ dir: certs, trust_loopback: true }}\nusers: {json.dumps([user])}\n")
    shop.nodes.start()
    shop.queue.declare()
    with psycopg.connect(shop.url) as tx:
        for name in "mails", "wages", "mails":
            wiber.Queue(name).enqueue(name, tx=tx)
    login = {"WIBER_USER": "relay", "WIBER_PASSWORD_FILE": "certs/user-relay.password", "WIBER_TLS_CA": "certs/ca.pem"}
    relay = start(*RELAYS[language], shop.url, "0", WIBER_ADDR=shop.nodes.addresses, **login)
    advice = relay.await_line("the outbox is not relayed: forbidden").split("`")[-2]
    subprocess.run([*advice.split(), "--addr", shop.nodes.addresses], check=True)
    assert "forbidden" in relay.await_line("the jobs of wages wait")
    wait_for("the other rows", lambda: shop.status().waiting == 1)
    assert shop.stored() == ["mails", "mails"]


def test_a_wrong_adapter_is_named_and_harms_no_row(shop: Shop) -> None:
    shop.enqueue("job")
    program = shop.relay("typescript", "wrong")
    assert program.await_line("spans") == "0"
    assert len(set(program.said("the outbox is not relayed: the outbox needs an adapter"))) == 4
    assert shop.status().waiting == 1

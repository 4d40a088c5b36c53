"""Tests migrating from nats-server with `wiber import --from`."""

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import suppress

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig
from nats.js.errors import KeyWrongLastSequenceError

from servers import HOST, Cluster, Json, Lab


async def call(client: Client, subject: str, body: Json | None = None) -> Json:
    answer = json.loads((await client.request(f"$JS.API.{subject}", json.dumps(body or {}).encode(), 60)).data)
    assert "error" not in answer, answer
    return dict(answer)


async def fetch(client: Client, stream: str, consumer: str, count: int) -> list[Msg]:
    puller = await client.jetstream().pull_subscribe_bind(consumer, stream)
    with suppress(TimeoutError):
        return await puller.fetch(count, timeout=60)
    return []


async def content(client: Client, stream: str) -> AsyncIterator[tuple[int, int, str, object, bytes]]:
    """Yields the sequence, the time in microseconds, the subject, the headers and the body of each message."""
    # Raise the inactivity threshold. By default, an unused consumer is deleted after 5 s, and on a busy machine one
    # page of messages takes longer than that.
    config = {"name": "reader", "ack_policy": "none", "inactive_threshold": 600 * 10**9}
    left = (await call(client, f"CONSUMER.CREATE.{stream}.reader", {"stream_name": stream, "config": config}))[
        "num_pending"
    ]
    inbox = await client.subscribe(client.new_inbox())
    while left:
        count = min(left, 5000)
        await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.reader", b"%d" % count, inbox.subject)
        for _ in range(count):
            message = await inbox.next_msg(60)
            assert message.reply, f"{stream}: {message.headers} instead of a message"
            *_, sequence, _, time_ns, _ = message.reply.split(".")
            yield int(sequence), int(time_ns) // 1000, message.subject, message.headers, message.data
        left -= count
    await call(client, f"CONSUMER.DELETE.{stream}.reader")


async def assert_same(source: Client, copy: Client, stream: str) -> None:
    states = [(await call(client, f"STREAM.INFO.{stream}"))["state"] for client in (source, copy)]
    for name in "messages", "first_seq", "last_seq", "num_deleted", "num_subjects", "consumer_count":
        assert states[0].get(name) == states[1].get(name), f"{stream}: {states}"
    copied, stored = content(copy, stream), []
    async for message in content(source, stream):
        assert message == (ours_next := await anext(copied)), f"{message} became {ours_next}"
        stored.append((message[0], message[2]))
    assert await anext(copied, None) is None
    for name in (await call(source, f"CONSUMER.NAMES.{stream}"))["consumers"]:
        theirs, ours = [await call(client, f"CONSUMER.INFO.{stream}.{name}") for client in (source, copy)]
        for field in "stream_seq", "consumer_seq":
            assert theirs["delivered"][field] == ours["delivered"][field], f"{name}: {theirs} and {ours}"
        assert theirs["num_ack_pending"] == ours["num_ack_pending"], f"{name}: {theirs} and {ours}"
        # Count the pending messages here instead of using nats-server's count. That count can be off by one if a
        # message was deleted right after it was published.
        wanted, position = theirs["config"].get("filter_subject"), theirs["delivered"]["stream_seq"]
        waiting = sum(sequence > position and wanted in (None, subject) for sequence, subject in stored)
        assert ours["num_pending"] == waiting, f"{name}: {waiting} messages wait, not as in {ours}"


async def move(lab: Lab, count: int) -> None:
    _, port = lab.start_nats('authorization { user: "old", password: "s3cret" }')
    url, cluster = f"nats://old:s3cret@{HOST}:{port}", Cluster(lab, 3).start()
    source, copy = await nats.connect(url), await nats.connect(cluster.url)
    stream = source.jetstream(timeout=60)
    await stream.add_stream(name="ORDERS", subjects=["orders.>"])
    for number in range(count + count // 10):
        subject = "orders.gone" if number % 11 == 3 else f"orders.{number % 500}"
        await source.publish(subject, b"%100d" % number, headers={"Trace": str(number)} if number % 7 == 0 else None)
        if number % 10_000 == 0:
            await stream.publish("orders.mark", b"")
    await stream.publish("orders.mark", b"")
    await stream.purge_stream("ORDERS", subject="orders.gone")
    await stream.add_consumer("ORDERS", ConsumerConfig(durable_name="mail", ack_wait=3600, max_ack_pending=100_000))
    await stream.add_consumer("ORDERS", ConsumerConfig(durable_name="one", filter_subject="orders.1", ack_wait=3600))
    held = await fetch(source, "ORDERS", "one", 5)
    for message in held[1::2]:
        await message.ack_sync(timeout=60)
    bucket, files = await stream.create_key_value(bucket="config", history=3), await stream.create_object_store("files")
    picture = os.urandom(700_000)
    await files.put("picture", picture)
    revision, unfinished, stops = await bucket.put("colour", b"red"), [], False

    async def use() -> None:
        nonlocal revision
        while not stops:
            acknowledged = await stream.publish(
                "orders.new", b"during the move", headers={"Nats-Msg-Id": str(revision)}
            )
            revision = await bucket.update("colour", b"%d" % revision, revision)
            await stream.delete_msg("ORDERS", acknowledged.seq if revision % 3 == 0 else count - 11 * revision)
            first, *others = await fetch(source, "ORDERS", "mail", 5)
            unfinished.append(first.metadata.sequence.stream)
            await asyncio.gather(*(message.ack_sync(timeout=60) for message in others))
            await asyncio.sleep(0.02)

    async def use_despite_gaps() -> None:
        while not stops:
            with suppress(nats.js.errors.APIError):
                await use()

    using = asyncio.create_task(use_despite_gaps())
    began = time.monotonic()
    await asyncio.to_thread(cluster.ok, "import", "--from", url)
    await asyncio.sleep(0.3)
    stops = True
    await using
    await stream.publish("orders.new", b"the last", headers={"Nats-Msg-Id": "last"})
    between = time.monotonic()
    assert "Wiber has everything" in await asyncio.to_thread(cluster.ok, "import", "--from", url)
    print(
        f"{count} messages: the first pass took {between - began:.1f} s, the second {time.monotonic() - between:.1f} s"
    )
    moved = copy.jetstream(timeout=60)
    assert (await moved.publish("orders.new", b"the last", headers={"Nats-Msg-Id": "last"})).duplicate
    for name in "ORDERS", "KV_config", "OBJ_files":
        await assert_same(source, copy, name)

    assert (await (await moved.object_store("files")).get("picture")).data == picture
    bucket = await moved.key_value("config")
    with suppress(KeyWrongLastSequenceError):
        await bucket.update("colour", b"stale", revision - 1)
    assert await bucket.update("colour", b"green", revision) == revision + 1
    await moved.add_consumer(
        "ORDERS", ConsumerConfig(durable_name="mail", ack_wait=0.1, max_ack_pending=len(unfinished))
    )
    await asyncio.sleep(0.2)
    again = await fetch(copy, "ORDERS", "mail", len(unfinished))
    assert sorted(message.metadata.sequence.stream for message in again) == unfinished
    code, said = await asyncio.to_thread(cluster.run, "import", "--from", url)
    assert code == 1 and "ORDERS" in said, f"a stream that is in use was overwritten: {said}"
    await source.close()
    await copy.close()


def streams_buckets_and_consumers_move_in_two_passes(lab: Lab, count: float) -> None:
    asyncio.run(move(lab, int(count)))


async def refuse(lab: Lab) -> None:
    _, port = lab.start_nats("max_payload: 4MB")
    url, cluster = f"nats://{HOST}:{port}", Cluster(lab, 1).start()
    source = await nats.connect(url)
    await call(source, "STREAM.CREATE.LARGE", {"name": "LARGE"})
    await call(source, "STREAM.CREATE.MIRROR", {"name": "MIRROR", "mirror": {"name": "LARGE"}})
    config = {"durable_name": "slow", "deliver_subject": "out", "rate_limit_bps": 1000}
    await call(source, "CONSUMER.CREATE.LARGE.slow", {"stream_name": "LARGE", "config": config})
    for body in b"small", bytes(2 << 20), b"small":
        await source.jetstream(timeout=60).publish("LARGE", body)
    await source.close()
    code, said = cluster.run("import", "--from", url)
    assert code == 1 and all(word in said for word in ("mirror", "rate_limit_bps", "nothing was copied")), said
    words = ["--from", url, "LARGE", "--drop-setting", "rate_limit_bps"]
    code, said = cluster.run("import", *words)
    assert code == 1 and "message 2 has 2097152 bytes" in said, said
    cluster.config.write_text(cluster.config.read_text() + "limits: { max_message: 2MiB }\n")
    cluster.nodes.kill(0)
    cluster.start().ok("import", *words)
    assert [record["offset"] for record in cluster.records("LARGE")] == [1, 2, 3]


def what_cannot_move_is_named(lab: Lab, _: float) -> None:
    asyncio.run(refuse(lab))

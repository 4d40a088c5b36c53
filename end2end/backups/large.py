"""Messages of 8 MiB."""

import asyncio
import base64
import os
from datetime import UTC, datetime, timedelta

import nats

from servers import HOST, Cluster, Json, Lab, until

SIZE = 8 << 20


def body_of(record: Json) -> bytes:
    return base64.b64decode(record["data"]) if "data" in record else str(record["text"]).encode()


async def flood(cluster: Cluster) -> None:
    """Publishes through all nodes at once, while a subscriber of each node listens."""
    clients = [await nats.connect(f"nats://{HOST}:{port}") for port in cluster.nodes.nats_ports]
    body = os.urandom(SIZE)
    await clients[0].jetstream(timeout=60).add_stream(name="S", subjects=["s"], max_msgs=2)
    listeners = [await client.subscribe("live") for client in clients]
    for client in clients:
        await client.jetstream(timeout=60).stream_info("S")
    await asyncio.gather(*(client.jetstream(timeout=60).publish("s", body) for client in clients * 6))
    await clients[0].publish("live", body)
    assert all([(await listener.next_msg(60)).data == body for listener in listeners])
    assert (await clients[1].jetstream(timeout=60).get_msg("S", 18)).data == body
    for client in clients:
        await client.close()


def the_largest_messages_go_every_way_without_an_election(lab: Lab, is_strict: float) -> None:
    # Use the short timeouts of `lan` only in strict trials, because a shared machine can stall for longer than they
    # allow.
    network = "lan" if is_strict else "wan"
    cluster = Cluster(lab, 3, f"network: {network}\nlimits: {{ max_message: 8MiB }}\n").start()
    term = cluster.status(0)["term"]
    asyncio.run(flood(cluster))
    bodies = [os.urandom(SIZE), bytes(SIZE), b'"' * SIZE]
    cluster.ok("queues", "set", "jobs", "--max-deliveries", 1)
    cluster.ok("pub", "jobs", "--whole", text=bodies[0])
    cluster.ok("pub", "jobs", "--whole", "--delay", "1ms", text=bodies[1])
    until("the delayed message", lambda: len(cluster.records("jobs")) == 2)
    cluster.ok("pub", "jobs", text=bodies[2])
    code, said = cluster.run("pub", "jobs", "--whole", text=bytes(SIZE + 1))
    assert code == 1 and str(SIZE) in said, said
    worker = cluster.spawn("work", "jobs", "--", "false")
    until("the dead letters", lambda: cluster.run("history", "dead.jobs.workers", "-f", "%o,")[1].count(",") == 3)
    worker.kill()
    assert sorted(map(body_of, cluster.records("dead.jobs.workers"))) == sorted(bodies)
    for when in ("--delay", "3s"), ("--at", (datetime.now(UTC) + timedelta(seconds=3)).isoformat()):
        cluster.ok("pub", "later", "--whole", *when, text=bodies[0])
    cluster.ok("clean", "--timeout", "2m")
    assert cluster.status(0)["term"] == term

    until("both delayed messages", lambda: cluster.ok("history", "later", "-f", "%o,") == "1,2,")
    cluster.ok("backup", lab.folder / "backup")
    restored, imported = Cluster(lab, 1), Cluster(lab, 1, "limits: { max_message: 8MiB }\n").start()
    restored.ok("restore", lab.folder / "backup", "--data-root", restored.root)
    exported = restored.start().ok("export", "jobs").split("\n")
    [warning] = [line for line in exported if line.startswith("wiber: ")]
    assert "an import runs" in warning
    exported.remove(warning)
    imported.ok("import", text="\n".join(exported).encode())
    assert list(map(body_of, imported.records("jobs"))) == bodies

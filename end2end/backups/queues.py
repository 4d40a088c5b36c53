"""`wiber restore --topic`: from a bucket, and with a large queue."""

import json
import random
import socket
import time
from datetime import UTC, datetime

from backups import follow
from s3 import PLACE, S3, SLOW_DOWN
from servers import HOST, Cluster, Lab, until

PAGE = 1000


def a_queue_comes_back_from_a_bucket(lab: Lab, _: float) -> None:
    """Some jobs are in the base backup, and the rest in later log pieces. S3 throttles a tenth of the restore's
    requests.
    """
    cluster, s3, ran = Cluster(lab, 1).start(), S3(lab, real=True), lab.folder / "ran"

    def state(job: str) -> str:
        return str(json.loads(cluster.ok("jobs", "show", "mails", job, "--json"))["state"])

    def add(job: str, *options: object) -> None:
        cluster.ok("jobs", "add", "mails", job, "--id", job, *options)
        if job == "cancelled":
            cluster.ok("jobs", "cancel", "mails", job)
        until(job, lambda: state(job) == job)

    cluster.ok("queues", "set", "mails", "--backoff", "1h")
    worker = cluster.spawn("work", "mails", "--", "sh", "-c", "[ $WIBER_ID = done ]")
    add("done")
    add("retrying")
    follow(cluster, PLACE)
    add("dead", "--max-deliveries", 1)
    worker.running.terminate()
    worker.running.wait()
    add("waiting")
    add("cancelled")
    add("delayed", "--delay", "1h")
    moment = datetime.fromtimestamp(time.time() + 0.5, UTC).isoformat()
    time.sleep(1)
    cluster.ok("topics", "delete", "mails", "--yes")
    cluster.ok("pub", "later", "x")
    until("the deletion in the backup", lambda: cluster.run("restore", PLACE, "--topic", "later", "--as", "l")[0] == 0)

    s3.rule = lambda _: SLOW_DOWN if random.random() < 0.1 else None
    said = cluster.ok("restore", PLACE, "--at", moment, "--topic", "mails")
    assert "delayed: 1" in said and "1 waiting, 1 retrying, 1 dead, 1 done, 1 cancelled, paused" in said, said
    cluster.spawn("work", "mails", "--", "sh", "-c", 'echo $WIBER_ID >> "$0"', ran)
    cluster.ok("groups", "resume", "mails")
    undone = ["delayed", "retrying", "waiting"]
    for job in undone[:2]:
        cluster.ok("jobs", "retry", "mails", job)
    until("the undone jobs", lambda: all(state(job) == "done" for job in undone))
    assert sorted(ran.read_text().split()) == undone


def fill_with_retries(cluster: Cluster, jobs: int) -> None:
    """Fills the queue `mails` with jobs that wait for a retry. Each job has its own key and keeps it locked. The
    keys are spread over 1,000 lanes.
    """
    cluster.ok("queues", "set", "mails", "--backoff", "1h", "--order", "key", "--lanes", 1)
    with socket.create_connection((HOST, cluster.ports[0]), 60) as connection:
        answers = connection.makefile()

        def tell(commands: list[str]) -> None:
            connection.sendall("".join(commands).encode())
            for _ in commands:
                assert (line := answers.readline()).startswith("OK"), line

        for page in range(jobs // PAGE):
            tell([f"ENQUEUE mails 1 --id {page}x{at}x --key {at}.{page}\nx\n" for at in range(PAGE)])
            receipts: list[str] = []
            while len(receipts) < PAGE:
                connection.sendall(f"PULL mails workers --max {PAGE}\n".encode())
                while (line := answers.readline()).startswith("RECORD"):
                    receipts.append(json.loads(line[line.index("{") :])["receipt"])
                assert line.startswith("OK"), line
            tell([f"NACK mails workers --receipt {receipt}\n" for receipt in receipts])


def longest_wait_ms(cluster: Cluster, *restore: object) -> float:
    """Runs a restore while publishing messages one at a time. Returns the latency of the slowest publish."""
    command, longest = cluster.spawn("restore", *restore), 0.0
    with socket.create_connection((HOST, cluster.ports[0]), 60) as connection:
        answers = connection.makefile()
        while command.running.poll() is None:
            began = time.monotonic()
            connection.sendall(b"PUB other x\n")
            assert answers.readline().startswith("OK")
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.002)
    assert command.running.returncode == 0
    return 1000 * longest


def a_large_queue_comes_back_beside_traffic(lab: Lab, jobs: float) -> None:
    source, target, file = Cluster(lab, 1).start(), Cluster(lab, 1).start(), lab.folder / "backup"
    fill_with_retries(source, int(jobs))
    source.ok("backup", file)
    source.nodes.kill(0)
    began, longest = time.monotonic(), longest_wait_ms(target, file, "--topic", "mails")
    print(f"{jobs} retrying jobs came back in {time.monotonic() - began:.1f} s; publishes took up to {longest:.0f} ms")
    assert f'"retrying":{jobs}' in target.ok("queues", "--json")

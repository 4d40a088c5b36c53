"""Runs a year's maintenance tasks, as the manual describes them, while a publisher and a subscriber run."""

import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from names import machines, measure_all_clocks
from network import USER, Machine, Network, wait_for

# The default of `wiber pub --timeout`, in seconds.
DEADLINE = 10
LOGIN = "--user admin"


class Load:
    """Publishes numbers, about 500 a second."""

    def __init__(self, client: Machine) -> None:
        self.publisher = client.piped("pub load --json --user shop")
        self.subscriber = client.piped(r"sub load --from-start -f %s\n --user shop")
        self.sent: list[float] = []
        self.took: list[float] = []
        self.received: list[int] = []
        self.ending, self.reported = threading.Event(), 0
        pool = ThreadPoolExecutor()
        self.tasks = [pool.submit(task) for task in [self.note_answers, self.receive, self.send]]

    def send(self) -> None:
        assert self.publisher.stdin
        with self.publisher.stdin as lines:
            while not self.ending.wait(0.002):
                self.sent.append(time.monotonic())
                print(len(self.sent) - 1, file=lines, flush=True)

    def note_answers(self) -> None:
        for number, line in enumerate(self.publisher.stdout or []):
            assert json.loads(line)["state"] in ["published", "duplicate"], line
            self.took.append(time.monotonic() - self.sent[number])

    def receive(self) -> None:
        for line in self.subscriber.stdout or []:
            self.received.append(int(line))

    def report(self, chore: str) -> None:
        count = len(self.sent) + 100
        wait_for(f"messages after {chore}", lambda: min(len(self.took), len(self.received)) > count)
        slowest, self.reported = max(self.took[self.reported : count]), count
        print(f"{chore}: the slowest publish took {slowest:.2f} s", flush=True)
        assert slowest < DEADLINE

    def check(self, client: Machine) -> None:
        self.ending.set()
        assert self.publisher.wait(60) == 0
        wait_for("the last message", lambda: len(self.received) >= len(self.sent))
        stored = list(map(int, client.wiber(rf"history load --offset 1 -f %s\n {LOGIN}").split()))
        assert stored == self.received == list(range(len(self.sent)))
        print(f"all {len(stored)} messages were stored and received once, in order")

    def end(self) -> None:
        self.ending.set()
        self.publisher.kill()
        self.subscriber.kill()
        for task in self.tasks:
            task.result()


class Operator:
    def __init__(self, network: Network) -> None:
        self.client, *self.nodes = machines(network, ["n1", "n2", "n3"])
        users = [self.client.wiber(f"certs --user {user}").replace("[]", '[">"]') for user in ["shop", "admin"]]
        self.put("cluster.yaml", self.read("cluster.yaml") + "users:\n" + "".join(users) + '    manage: [">"]\n')

    def read(self, name: str) -> str:
        return (self.client.etc / name).read_text()

    def put(self, name: str, text: str) -> None:
        for machine in [self.client, *self.nodes]:
            machine.write(name, text)

    def copy(self, *patterns: str) -> None:
        for pattern in patterns:
            for file in self.client.etc.glob(pattern):
                self.put(f"certs/{file.name}", file.read_text())
        self.reload()

    def reload(self) -> None:
        assert self.client.wiber(f"reload {LOGIN}").count(": reloaded\n") == 3

    def wait(self) -> None:
        self.client.wiber(f"status --wait 1m {LOGIN}")

    def replace_ca(self) -> None:
        self.client.write("new/cluster.yaml", self.read("cluster.yaml"))
        os.chown(self.client.etc / "new", USER, USER)
        self.client.wiber("certs --config /etc/wiber/new/cluster.yaml")
        self.put("certs/ca.pem", self.read("certs/ca.pem") + self.read("new/certs/ca.pem"))
        self.reload()
        self.copy("new/certs/node-*", "new/certs/ca.key")
        self.copy("new/certs/ca.pem", "new/certs/time.key")

    def change_password(self) -> None:
        config, line = self.read("cluster.yaml"), self.client.wiber("certs --user shop --renew")
        old = next(word for word in config.split() if word.startswith("sha256:"))
        self.put("cluster.yaml", config.replace(old + "\n", old + "\n" + line))
        self.reload()
        (self.client.etc / "certs/user-shop.next.password").replace(self.client.etc / "certs/user-shop.password")
        self.put("cluster.yaml", config.replace(old, line.split()[1]))
        self.reload()


def chores(network: Network, operator: Operator, load: Load) -> None:
    load.report("start")
    operator.client.wiber("certs --renew")
    operator.copy("certs/node-*")
    load.report("certificates")
    operator.replace_ca()
    load.report("CA")
    operator.change_password()
    load.report("password")
    for at, node in enumerate(operator.nodes):
        node.move(f"10.7.0.2{at}")
        network.names[node.name] = [node.address]
        operator.wait()
        load.report(f"address of {node.name}")
    measure_all_clocks(operator.client, LOGIN)
    broken = operator.nodes[1]
    broken.stop()
    broken.mount_disk(broken.data / broken.name)
    broken.start()
    operator.wait()
    load.report("disk")
    for node in operator.nodes:
        node.stop()
        node.start()
        operator.wait()
    load.report("restarts")
    operator.client.wiber(f"clean {LOGIN}")
    load.report("clean")
    load.check(operator.client)


def rotate(network: Network) -> None:
    operator = Operator(network)
    for node in operator.nodes:
        network.names[node.name] = [node.address]
        node.start()
    operator.wait()
    load = Load(operator.client)
    try:
        chores(network, operator, load)
    finally:
        load.end()

"""Tests the different forms of host names and addresses that occur in real networks."""

import json
import shutil

from network import USER, Machine, Network, run, wait_for


def measure_all_clocks(client: Machine, login: str = "") -> None:
    """Waits until every node gets answers to its time probes from all others."""

    def are_fresh() -> bool:
        nodes = json.loads(client.wiber(f"status --wait 1m --json {login}"))["nodes"]
        peers = [peer["suspicion"] for node in nodes for peer in node["status"]["peers"]]
        return bool(peers) and all(suspicion is not None and suspicion < 8 for suspicion in peers)

    wait_for("time probes between all nodes", are_fresh)


def machines(network: Network, hosts: list[str]) -> list[Machine]:
    """Creates one machine for a client and one for each host, all with certificates. Returns them with the client
    first.
    """
    made = [Machine(network, f"n{at}", f"10.7.0.1{at}", f"fd07::1{at}", f"fe80::1{at}") for at in range(len(hosts) + 1)]
    nodes = "".join(f"  - {{ id: n{at}, port: 9101, host: {host} }}\n" for at, host in enumerate(hosts, 1))
    made[0].write("cluster.yaml", f"insecure: true\ntls: {{ dir: certs }}\nnodes:\n{nodes}")
    made[0].wiber("certs")
    for machine in made[1:]:
        shutil.copytree(made[0].etc, machine.etc, dirs_exist_ok=True)
        run("chown", "-R", str(USER), machine.etc)
    return made


def forms(network: Network) -> None:
    hosts = ["Late.Test.", "several", "'[fd07::13]'", "'fe80::14%eth0', listen: '::'", "10.7.0.15, listen: '::'"]
    client, *nodes = machines(network, hosts)
    network.names["several"] = ["fd07::99", "10.7.0.99", "fd07::12", "10.7.0.12"]
    for node in nodes:
        node.start()
    wait_for(
        "the node says what it waits for", lambda: "until DNS gives Late.Test. an address" in nodes[0].log.read_text()
    )
    network.names["late"] = ["10.7.0.11"]
    measure_all_clocks(client)
    for address in ["10.7.0.12", "[fd07::12]"]:
        run("ip", "netns", "exec", "n0", "curl", "--fail", "--noproxy", "*", f"http://{address}:9201/healthz")
    assert "offset 1" in client.wiber("pub lobby hello")


def slow_dns(network: Network) -> None:
    client, *nodes = machines(network, ["n1", "n2", "n3"])
    network.names, network.delay = {node.name: [node.address] for node in nodes}, 2
    for node in nodes:
        node.start()
    measure_all_clocks(client)
    client.wiber("pub lobby hello")
    assert "hello" in client.wiber("history lobby")
    assert "3 voters" in client.wiber("members")

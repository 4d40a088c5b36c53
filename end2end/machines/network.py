"""Simulates machines on one network bridge, with a DNS server. Each machine runs the programs from the container
image.
"""

import ipaddress
import os
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from subprocess import PIPE, Popen

NAME_SERVER = "10.7.0.1"
USER = 65532


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def wait_for(what: str, check: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not check():
        assert time.monotonic() < deadline, f"waited in vain for: {what}"
        time.sleep(0.2)


def serve_later(server: socket.socket, delay: float, answer: bytes, client: tuple[str, int]) -> None:
    timer = threading.Timer(delay, server.sendto, (answer, client))
    timer.daemon = True
    timer.start()


class Network:
    def __init__(self, image: Path, folder: Path) -> None:
        self.image, self.folder = image, folder
        # The addresses of each name below `.test`, which is the search domain.
        self.names: dict[str, list[str]] = {}
        self.delay = 0.0
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        # Without an address of its own, a bridge may take that of a new machine, and the others then lose the name server.
        bridge = "link add name br0 address 02:00:00:00:00:01 up type bridge"
        for line in [bridge, f"address add {NAME_SERVER}/24 dev br0", "link set lo up"]:
            run("ip", *line.split())
        self.server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.server.bind((NAME_SERVER, 53))
        threading.Thread(target=self.serve_names, daemon=True).start()

    def serve_names(self) -> None:
        """Answers questions for A and AAAA records (RFC 1035, section 4)."""
        while True:
            query, client = self.server.recvfrom(512)
            at, labels = 12, []
            while query[at]:
                labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
                at += 1 + query[at]
            known = self.names.get(".".join(labels[:-1])) if labels[-1] == "test" else None
            kind = query[at + 2]
            packed = [ipaddress.ip_address(address).packed for address in known or []]
            fitting = [data for data in packed if len(data) == {1: 4, 28: 16}.get(kind)]
            records = [struct.pack("!HHHIH", 0xC00C, kind, 1, 0, len(data)) + data for data in fitting]
            head = query[:2] + struct.pack("!5H", 0x8580 if known else 0x8583, 1, len(records), 0, 0)
            serve_later(self.server, self.delay, head + query[12 : at + 5] + b"".join(records), client)


class Machine:
    def __init__(self, network: Network, name: str, *addresses: str) -> None:
        self.name, self.root, self.log = name, network.folder / name, network.folder / f"{name}.log"
        self.etc, self.data = self.root / "etc/wiber", self.root / "var/lib/wiber"
        self.process: Popen[str]
        for folder in [self.etc, self.data]:
            folder.mkdir(parents=True)
            os.chown(folder, USER, USER)
        for shared in [*network.image.glob("lib*"), network.image / "usr", Path("/proc"), Path("/dev")]:
            (self.root / shared.name).mkdir()
            run("mount", "--bind", "--read-only", shared, self.root / shared.name)
        (self.root / "etc/resolv.conf").write_text(f"nameserver {NAME_SERVER}\nsearch test\n")
        run("ip", "netns", "add", name)
        run(*f"ip link add name v{name} up master br0 type veth peer name eth0 netns {name}".split())
        self.ip("link set lo up")
        self.ip("link set eth0 up")
        self.move(*addresses)

    def ip(self, line: str) -> None:
        run("ip", "-n", self.name, *line.split())

    def move(self, *addresses: str) -> None:
        self.address = addresses[0]
        self.ip("address flush dev eth0")
        for address in addresses:
            self.ip(
                f"address add {address}/64 dev eth0 nodad" if ":" in address else f"address add {address}/24 dev eth0"
            )

    def command(self, *words: str) -> list[str]:
        enter = f'hostname {self.name} && exec chroot --userspec {USER}:{USER} {self.root} "$@"'
        clean = ["env", "-i", "PATH=/usr/bin:/usr/sbin:/bin", "NO_COLOR=1"]
        return [*clean, "nsenter", f"--net=/run/netns/{self.name}", "unshare", "--uts", "sh", "-c", enter, "sh", *words]

    def wiber(self, line: str) -> str:
        return run(*self.command("wiber", *line.split()))

    def piped(self, line: str) -> Popen[str]:
        with self.log.open("a") as log:
            return Popen(self.command("wiber", *line.split()), stdin=PIPE, stdout=PIPE, stderr=log, text=True)

    def start(self, *words: str) -> None:
        """Starts a program, by default the node with the machine's name."""
        node = f"wiber-node --id {self.name} --config /etc/wiber/cluster.yaml --data-root /var/lib/wiber"
        with self.log.open("a") as log:
            self.process = Popen(self.command(*(words or node.split())), stdout=log, stderr=log, text=True)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(60) == 0

    def write(self, name: str, text: str) -> None:
        (self.etc / name).parent.mkdir(exist_ok=True)
        (self.etc / name).write_text(text)

    def mount_disk(self, folder: Path) -> None:
        folder.mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", f"gid={USER},mode=2775", "tmpfs", folder)
        (folder / "lost+found").mkdir(mode=0o700)

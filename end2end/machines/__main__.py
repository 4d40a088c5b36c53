"""Operates Wiber on several machines: `machines IMAGE_ROOT [SCENARIO...]`. Needs Linux and root.

Each scenario has its own network, mounts and processes, and leaves nothing behind.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import containers
import names
import year
from network import Network

SCENARIOS = {
    "year": year.rotate,
    "names": names.forms,
    "slow_dns": names.slow_dns,
    "kubernetes": containers.kubernetes,
    "compose": containers.compose,
}
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def play(image: str, name: str, folder: str) -> None:
    try:
        SCENARIOS[name](Network(Path(image).resolve(), Path(folder)))
    except Exception:
        for log in sorted(Path(folder).glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n")
        raise


def main(image: str, *wanted: str) -> int:
    failed = False
    for name in wanted or SCENARIOS:
        with tempfile.TemporaryDirectory() as folder:
            command = [*ISOLATED, sys.executable, "-B", sys.argv[0], image, name, folder]
            code = subprocess.run(command, timeout=600, check=False).returncode
        print(name, "FAILED" if code else "passed", flush=True)
        failed |= code != 0
    return int(failed)


if os.getpid() == 1:
    play(*sys.argv[1:])
else:
    sys.exit(main(*sys.argv[1:]))

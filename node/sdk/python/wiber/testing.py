"""A private cluster for tests. With pytest, use the fixtures `wiber_cluster` and `wiber_workers`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from unittest import mock

from .client import VARIABLES, Client, default_client
from .errors import WiberError


@dataclass(frozen=True)
class Cluster:
    """Three nodes and a gateway."""

    client: Client
    addresses: str
    nats_url: str
    #: The page and the HTTP API.
    url: str


@contextmanager
def temporary_cluster() -> Iterator[Cluster]:
    """Runs `wiber up --temporary`. Meanwhile `WIBER_ADDR` names it, so queues without a client use it."""
    program = shutil.which("wiber", path=sysconfig.get_path("scripts")) or shutil.which("wiber")
    if not program:
        raise WiberError("the program `wiber` is not in PATH; install the package wiber-server")
    command = [program, "up", "--temporary"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as up:
        try:
            printed = dict(text.strip().split("=", 1) for _, text in zip(range(3), up.stdout or (), strict=False))
            if "WIBER_URL" not in printed:
                raise WiberError("`wiber up --temporary` has failed; the cause is on stderr")
            with mock.patch.dict(os.environ, {**dict.fromkeys(VARIABLES, ""), **printed}), default_client() as client:
                yield Cluster(client, printed["WIBER_ADDR"], printed["NATS_URL"], printed["WIBER_URL"])
        finally:
            up.terminate()

"""The fixtures for pytest, which finds them by itself."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from .testing import Cluster, temporary_cluster
from .worker import DECORATED


@pytest.fixture
def wiber_cluster() -> Iterator[Cluster]:
    """A new, empty cluster. Queues without a client use it."""
    with temporary_cluster() as cluster:
        yield cluster


@pytest.fixture
def wiber_workers(wiber_cluster: Cluster) -> Iterator[Cluster]:
    """Like `wiber_cluster`, and runs the decorated workers of all imported modules."""
    with ExitStack() as running:
        for worker in DECORATED:
            running.enter_context(worker)
        yield wiber_cluster

"""The fixtures for pytest, which finds them by itself."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from .testing import Captured, Cluster, capture, temporary_cluster
from .workers.runner import declared_workers


@pytest.fixture
def wiber_enqueued() -> Iterator[Captured]:
    """Captures the jobs that the test enqueues. It neither needs nor contacts a cluster."""
    with capture() as captured:
        yield captured


@pytest.fixture
def wiber_cluster() -> Iterator[Cluster]:
    """A new, empty cluster. All queues and clients use it, whatever their addresses are."""
    with temporary_cluster(exclusive=True) as cluster:
        yield cluster


@pytest.fixture
def wiber_workers(wiber_cluster: Cluster) -> Iterator[Cluster]:
    """Like `wiber_cluster`, and runs the tasks and decorated workers of all imported modules."""
    with ExitStack() as running:
        for worker in declared_workers():
            running.enter_context(worker)
        yield wiber_cluster

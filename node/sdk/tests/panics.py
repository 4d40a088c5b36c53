"""A pytest plugin that fails a test if one of Wiber's programs has panicked during it.

The programs append each panic as a line to the file in `WIBER_PANIC_FILE`. Each pytest process has its own file.
"""

import os
import tempfile
from collections.abc import Generator

import pytest

_FILE = pytest.StashKey["tempfile._TemporaryFileWrapper[str]"]()
_EXPECTED = pytest.StashKey[list[str]]()


def pytest_configure(config: pytest.Config) -> None:
    file = config.stash[_FILE] = tempfile.NamedTemporaryFile("r", prefix="wiber-panics.")  # noqa: SIM115
    config.add_cleanup(file.close)
    os.environ["WIBER_PANIC_FILE"] = file.name


@pytest.fixture
def expected_panics(request: pytest.FixtureRequest) -> list[str]:
    """A test adds a part of the message of each panic that it provokes."""
    expected: list[str] = []
    request.node.stash[_EXPECTED] = expected
    return expected


def _fail_after_panics(item: pytest.Item) -> Generator[None, None, None]:
    try:
        yield
    finally:
        expected = item.stash.get(_EXPECTED, [])
        panics = [line for line in item.config.stash[_FILE].readlines() if not any(part in line for part in expected)]
        if panics:
            raise AssertionError("".join(f"unexpected panic: {line}" for line in panics))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    yield from _fail_after_panics(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, None, None]:
    yield from _fail_after_panics(item)

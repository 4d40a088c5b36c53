"""Tests that the panic of a program fails the test that started it."""

import os
import subprocess
import sys
from pathlib import Path

PROVOKE_VARIABLE = "WIBER_TEST_PROVOKES_PANIC"
MESSAGE = "TOKIO_WORKER_THREADS"


def provoke_panic(folder: Path) -> None:
    """Tokio panics if it may have no threads."""
    variables = os.environ | {"TOKIO_WORKER_THREADS": "0"}
    subprocess.run(["wiber-gateway"], cwd=folder, env=variables, capture_output=True, check=False)


def test_a_panic_fails_the_test_with_its_message(tmp_path: Path) -> None:
    if PROVOKE_VARIABLE in os.environ:
        provoke_panic(tmp_path)
        return
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", __file__]
    run = subprocess.run(command, env=os.environ | {PROVOKE_VARIABLE: "1"}, capture_output=True, text=True, check=False)
    assert "1 failed, 1 passed" in run.stdout
    assert any("unexpected panic: wiber-gateway" in line and MESSAGE in line for line in run.stdout.splitlines())


def test_an_expected_panic_passes(tmp_path: Path, expected_panics: list[str]) -> None:
    expected_panics.append(MESSAGE)
    provoke_panic(tmp_path)

"""Unpacks the Python libraries of earlier releases from the git history."""

import subprocess
from pathlib import Path

import pytest
from nodes import ROOT, SDK

COMMITS = {"0.4.0": "75adc23c", "0.5.0": "13e8c139", "0.6.0": "aed63070"}
TODAY = SDK / "python"


def python_library(version: str, temporary: Path) -> Path:
    """Returns the folder that has the package `wiber` of this release."""
    commit = COMMITS[version]
    folder = temporary / f"python-{commit}"
    if not folder.exists():
        if subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, check=False).returncode:
            pytest.skip(f"this clone lacks the release {commit}; run `git fetch --unshallow`")
        archive = subprocess.check_output(["git", "archive", f"{commit}:node/sdk/python"], cwd=ROOT)
        folder.mkdir()
        subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folder, check=True)
    return folder

"""Tests that type checkers see today's Python library as they saw each release."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import griffe
import pytest
from releases import COMMITS, TODAY, python_library

each_release = pytest.mark.parametrize("version", COMMITS)
#: The ends of the paths whose types differ from a release on purpose. 0.5.0 alone had looser types for the first
#: two, and the others now also take `None`.
ALLOWED = {"0.5.0": (".enqueued", "Job.enqueue(queue)", "add_participant(allow)", "add_participant(history)")}


def _modules(package: Any) -> Iterator[Any]:
    yield package
    for module in package.modules.values():
        # Django's modules have kept their paths, and need Django's own types.
        if not module.is_alias and module.name not in ("django", "__main__"):
            yield from _modules(module)


def _imports(package: Any) -> Iterator[str]:
    """Yields an import of each name that a module defines or exports."""
    for module in _modules(package):
        for name, member in module.members.items():
            is_exported = name in module.exports if module.exports else not member.is_alias
            if is_exported and not name.startswith("_") and member.runtime:
                yield f"from {module.path} import {name} as {module.path.replace('.', '_')}_{name}"


@each_release
def test_mypy_finds_each_released_name(version: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    released = griffe.load("wiber", search_paths=[python_library(version, tmp_path_factory.getbasetemp())])
    uses = [
        "import wiber",
        "def last(error: wiber.errors.WiberError) -> wiber.JobHandle: return error.enqueued[-1]",
        "def is_final(error: wiber.Refused) -> wiber.errors.Refused: return error",
    ]
    (tmp_path / "program.py").write_text("\n".join([*_imports(released), *uses]))
    checked = subprocess.run(
        [
            sys.executable,
            "-m",
            "mypy",
            "--strict",
            "--cache-dir",
            tmp_path_factory.getbasetemp() / "mypy",
            "program.py",
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(TODAY)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr


def _annotations(path: str, member: Any) -> Iterator[tuple[str, str]]:
    if member.is_class:
        for name, own in member.all_members.items():
            if not name.startswith("_") or name.endswith("__"):
                yield from _annotations(f"{path}.{name}", own)
    elif member.is_function:
        for number, function in enumerate([member, *(member.overloads or ())]):
            title = f"{path} {number}" if number else path
            yield title, str(function.returns)
            yield from ((f"{title}({of.name})", str(of.annotation)) for of in function.parameters)
    elif member.is_attribute:
        yield path, str(member.annotation)


def _public_annotations(folder: Path) -> dict[str, str]:
    package: Any = griffe.load("wiber", search_paths=[folder])
    found: dict[str, str] = {}
    for entry in package, package["outbox"], package["testing"], package["django"]:
        for name, member in entry.members.items():
            if member.is_public and not member.is_module:
                found.update(_annotations(f"{entry.path}.{name}", member))
    return found


@each_release
def test_each_public_type_is_as_released(version: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    released = _public_annotations(python_library(version, tmp_path_factory.getbasetemp()))
    today = _public_annotations(TODAY)
    allowed = ALLOWED.get(version, ())
    changed = {path: (old, today.get(path)) for path, old in released.items() if today.get(path) != old}
    assert not {path: types for path, types in changed.items() if not path.endswith(allowed)}

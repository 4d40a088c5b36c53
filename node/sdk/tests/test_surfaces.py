"""Compares the public APIs of the three libraries with those of earlier releases. A release's sources come from the
git history.
"""

import functools
import importlib
import pickle
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import griffe
import pytest
import surface_rust
import surface_typescript
import wiber
from nodes import ROOT, SDK

_TRIALS = (ROOT / "config/dev/trials.sh").read_text()
RELEASES: list[str] = re.findall(r'^library_releases="(.*)"', _TRIALS, re.MULTILINE)[0].split()
#: The last release whose Python library had no layers. Programs and pickles contain the paths of its modules.
VERSION_0_4_0 = "75adc23c"
#: The differences that are allowed from any release, as the starts of their lines.
ALLOWED = (
    # These modules define the nodes' log entries and frames, which are unstable according to docs/operate/upgrade.md.
    *(f"wiber_client::protocol::{module}::" for module in ("job_op", "record", "rpc", "upkeep", "work_op")),
    # Allow new fields in this type. It mirrors `/status`, which has gained keys in each release. It is also in the
    # unstable module, and no library function accepts or returns it. The fields that were already released are still
    # checked.
    "wiber_client::protocol::status::NodeStatus is exhaustive",
    # CHANGELOG.md has these breaks of 0.7.0.
    "wiber.messages.chat.Chat.aadd_participant: Parameter default was changed",
    "wiber_client::Client has pub async fn add_participant ",
    *(
        f"wiber_client::protocol::{name} "
        for name in (
            "call_lines::parse",
            "chat::call_lines::parse",
            "chat::data::parse_portable_json",
            "config::ConfigFile is exhaustive,",
            "config::TlsEntry is exhaustive,",
            "config::TlsEntry has pub trust_loopback",
        )
    ),
)
#: The further differences that are allowed from one release.
ALLOWED_FROM: dict[str, tuple[str, ...]] = {
    # Not a real break: the base is the same class, but is imported at run time from Django or from the backport.
    VERSION_0_4_0: ("wiber.django.backend.Backend: Base class",),
}
_PYTHON_ENTRIES = "", "outbox", "django", "testing", "fixtures"


def _final_path(module: Any, path: str) -> str:
    """Returns where the object that programs know as `path` is defined now, or `path` if there is no such object."""
    try:
        return str(module[path.removeprefix("wiber.")].canonical_path)
    except (KeyError, griffe.AliasResolutionError):
        return path


def _keeps_base(found: griffe.Breakage, new: Any) -> bool:
    """Returns whether a base class that griffe misses has only moved to another module, or further up."""
    changed: Any = found.obj
    return found.kind is griffe.BreakageKind.CLASS_REMOVED_BASE and all(
        _final_path(new, base.canonical_path) in [of.path for of in changed.mro()] for base in found.old_value
    )


def python_breaks(old_root: Path, new_root: Path) -> Iterator[str]:
    """Yields the breaking changes in the Python library. A public object must stay reachable through the module that
    defined it, because programs and pickles refer to that module.
    """
    old, new = (griffe.load("wiber", search_paths=[root / "node/sdk/python"]) for root in (old_root, new_root))
    entries = [old[name] if name else old for name in _PYTHON_ENTRIES if not name or name in old.members]
    public: list[Any] = [of for entry in entries for of in entry.members.values() if of.is_public and not of.is_module]
    public += [base for of in public if of.is_class for base in of.mro()]
    paths = {f"{path}." for of in public for path in (of.path, of.canonical_path, _final_path(new, of.canonical_path))}
    for found in griffe.find_breaking_changes(old, new):
        is_public = any(f"{found.obj.path}.".startswith(of) or of.startswith(f"{found.obj.path}.") for of in paths)
        if is_public and found.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE and not _keeps_base(found, new):
            yield f"{found.obj.path}: {found.kind.value}"
    for before in (of for of in public if "dataclass" in of.labels):
        now = new[before.parent.path.removeprefix("wiber.")] if before.parent is not old else new
        if before.name in now.members and len(now[before.name].parameters) != len(before.parameters):
            yield f"{before.path}: asdict and astuple return other fields"


def typescript_breaks(old_root: Path, new_root: Path) -> Iterator[str]:
    old, new = (surface_typescript.facts(root / "node/sdk/typescript") for root in (old_root, new_root))
    yield from old - new


def rust_breaks(old_root: Path, new_root: Path) -> Iterator[str]:
    yield from surface_rust.facts(old_root) - surface_rust.facts(new_root)


Breaks = Callable[[Path, Path], Iterator[str]]
#: Each has a file of 0.4.0, a text in it, its replacement, and a word of the finding that must follow.
_BROKEN: dict[Breaks, list[tuple[str, str, str, str]]] = {
    python_breaks: [
        ("sdk/python/wiber/client.py", "bool = False\n", "bool = False\n    more: int = 0\n", "Published"),
        ("sdk/python/wiber/steering.py", "def apause(", "def ahalt(", "apause"),
        ("sdk/python/wiber/runner.py", "*workers: Worker, grace", "*workers: Worker, patience", ".run"),
    ],
    typescript_breaks: [
        ("sdk/typescript/dist/queue.d.ts", "cancelKey(key: string | number", "cancelKey(key: string", "cancelKey"),
        ("sdk/typescript/dist/client.d.ts", "user?: string;", "user?: string; realm: string;", "ClientOptions"),
        ("sdk/typescript/dist/outbox.d.ts", "resume, ", "", "exports resume"),
    ],
    rust_breaks: [
        ("protocol/src/job.rs", "pub enum Steering {", "pub enum Steering { Kill,", "Steering is exhaustive"),
        ("protocol/src/job.rs", "pub skipped: u64", "pub skipped: u32", "skipped"),
        ("client/src/group/job/requests.rs", "pub async fn steer_step", "async fn steer_step", "steer_step"),
    ],
}


@functools.cache
def _sources(release: str, temporary: Path) -> Path:
    """Unpacks the libraries of a release, and compiles the one for TypeScript."""
    if subprocess.run(["git", "cat-file", "-e", release], cwd=ROOT, check=False).returncode:
        pytest.skip(f"this clone lacks the release {release}; run `git fetch --unshallow`")
    root = temporary / f"sources-{release}"
    root.mkdir(exist_ok=True)
    folders = ["node/sdk", "node/client", "node/protocol", "node/tls"]
    archive = subprocess.check_output(["git", "archive", release, *folders], cwd=ROOT)
    subprocess.run(["tar", "-xf", "-"], input=archive, cwd=root, check=True)
    (root / "node_modules").symlink_to(SDK / "node_modules")
    subprocess.run([SDK / "node_modules/.bin/tsc", "--noCheck"], cwd=root / "node/sdk/typescript", check=True)
    return root


@pytest.fixture
def released(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The sources of 0.4.0."""
    return _sources(VERSION_0_4_0, tmp_path_factory.getbasetemp())


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("breaks", _BROKEN)
def test_a_library_keeps_all_that_was_released(
    breaks: Breaks, release: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    sources = _sources(release, tmp_path_factory.getbasetemp())
    allowed = ALLOWED + ALLOWED_FROM.get(release, ())
    found = sorted(line for line in breaks(sources, ROOT) if not line.startswith(allowed))
    assert not found, "\n".join([f"programs for {release} rely on these:", *found])


@pytest.mark.parametrize("breaks", _BROKEN)
def test_the_comparison_finds_breaks(breaks: Breaks, released: Path, tmp_path: Path) -> None:
    shutil.copytree(released / "node", tmp_path / "node")
    for name, old, new, _ in _BROKEN[breaks]:
        file = tmp_path / "node" / name
        file.write_text(file.read_text().replace(old, new))
    found = "\n".join(breaks(released, tmp_path))
    assert [word for *_, word in _BROKEN[breaks] if word not in found] == [], found


def test_the_comparison_finds_breaks_in_moved_python_modules(released: Path, tmp_path: Path) -> None:
    package = shutil.copytree(SDK / "python", tmp_path / "node/sdk/python") / "wiber"
    for name, old, new in [
        ("jobs/handle.py", "*, kill: bool", "*, force: bool"),
        ("forms/errors.py", "class Denied(Refused)", "class Denied(WiberError)"),
    ]:
        (package / name).write_text((package / name).read_text().replace(old, new))
    found = "\n".join(python_breaks(released, tmp_path))
    assert "acancel" in found and "Denied: Base class" in found, found


def test_each_released_python_module_keeps_its_names(released: Path) -> None:
    package: Any = griffe.load("wiber", search_paths=[released / "node/sdk/python"])
    # Django's modules need a configured Django, and `__main__` has no names for programs.
    modules = [of for of in package.modules.values() if of.name not in ("django", "__main__")]
    missing = []
    for before in [*modules, *package["outbox"].modules.values()]:
        now = importlib.import_module(before.path)
        for name, member in before.members.items():
            if member.is_alias or name.startswith("_") or not member.runtime or name in ("P", "T"):
                continue
            if not hasattr(now, name) or (member.is_class and getattr(now, name).__module__ != before.path):
                missing.append(member.path)
    assert not missing


def test_a_pickle_names_the_released_module() -> None:
    released_pickle = b"cwiber.errors\nJobFailed\np0\n(Vdead\np1\ntp2\nRp3\n."
    assert type(pickle.loads(released_pickle)) is wiber.JobFailed
    assert pickle.dumps(wiber.JobFailed("dead"), protocol=0) == released_pickle

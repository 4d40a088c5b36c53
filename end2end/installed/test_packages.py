"""Tests the packages in target/package: installs them in temporary folders, and runs their programs.

The tests must work without root and without a network, because `./dev package` runs them as its last step. On
Linux, `./dev` sets WIBER_GLIBC to the folder with the oldest supported glibc.
"""

import filecmp
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

PACKAGES = Path(__file__).parents[2] / "target/package"
PROGRAMS = ["wiber", "wiber-node", "wiber-gateway"]
GLIBC = os.environ.get("WIBER_GLIBC", "")
PYTHON_JOB = """
import wiber, wiber.testing
with wiber.testing.temporary_cluster():
    queue = wiber.Queue("mails")
    with wiber.Worker(queue, lambda job: f"sent to {job.data}"):
        print(queue.enqueue("ada").result())
"""
NODE_JOB = """
import { Queue, Worker } from "wiber";
import { temporaryCluster } from "wiber/testing";
const cluster = await temporaryCluster();
const queue = new Queue("mails");
new Worker(queue, (job) => `sent to ${job.data}`);
console.log(await (await queue.enqueue("ada")).result());
await cluster.stop();
"""

with_old_glibc = pytest.mark.skipif(not GLIBC, reason="the programs were linked against this machine's C library")
with_npm = pytest.mark.skipif(not shutil.which("npm"), reason="npm is not installed")


def run(*command: str | Path, cwd: Path | None = None) -> str:
    return subprocess.check_output(command, cwd=cwd, stdin=subprocess.DEVNULL, text=True, timeout=300)


def only(pattern: str, folder: Path = PACKAGES) -> Path:
    [path] = folder.glob(pattern)
    return path


def assert_same_programs(one: Path, other: Path) -> None:
    assert filecmp.cmpfiles(one, other, PROGRAMS, shallow=False)[0] == PROGRAMS


@pytest.fixture(autouse=True)
def new_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Isolates the tests from the developer's own cluster and libraries."""
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith(("WIBER_", "PYTHONPATH"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Unpacks the archive, and returns the folder that contains its programs."""
    folder = tmp_path_factory.mktemp("archive")
    run("tar", "-xzf", only("*.tar.gz"), "--strip-components", "1", cwd=folder)
    return folder / "bin"


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder in which the npm packages are installed."""
    folder = tmp_path_factory.mktemp("npm") / "my project"
    folder.mkdir()
    (folder / "package.json").write_text("{}")
    run("npm", "install", "--offline", "--cache", "../cache", *PACKAGES.glob("npm/*.tgz"), cwd=folder)
    return folder


@contextmanager
def cluster(*wiber: str | Path) -> Iterator[dict[str, str]]:
    """Runs `wiber up --temporary`, and yields the variables that it prints."""
    with subprocess.Popen([*wiber, "up", "--temporary"], stdout=subprocess.PIPE, text=True) as up:
        try:
            assert up.stdout
            yield dict(up.stdout.readline().strip().split("=") for _ in range(3))
        finally:
            up.terminate()
    assert up.returncode == 0


def request(url: str, method: str = "GET") -> bytes:
    with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=120) as answer:
        return bytes(answer.read())


def survive_a_crash(programs: Path) -> None:
    """Stores a message, kills and starts all nodes, and reads the message. Also loads the dashboard."""
    with cluster(programs / "wiber") as printed:
        wiber, url = [str(programs / "wiber"), "--addr", printed["WIBER_ADDR"]], printed["WIBER_URL"].rstrip("/")
        run(*wiber, "pub", "lobby", "before the crash")
        for action in "kill", "start":
            for node in "n1", "n2", "n3":
                request(f"{url}/api/nodes/{node}/{action}", "POST")
        run(*wiber, "status", "--wait", "2m")
        run(*wiber, "pub", "lobby", "after the crash")
        assert "before the crash" in run(*wiber, "history", "lobby")
        wasm = re.findall(r"/pkg/[\w./]+\.wasm", request(url).decode())[0]
        assert request(url + wasm).startswith(b"\0asm")


def test_the_archive_survives_a_crash(programs: Path) -> None:
    survive_a_crash(programs)


@with_old_glibc
def test_the_programs_run_with_the_glibc_that_the_packages_claim(programs: Path, tmp_path: Path) -> None:
    libraries = only("*-linux-gnu/sysroot/lib64", Path(GLIBC))
    version = only("libc-*.so", libraries).stem.removeprefix("libc-")
    tag = f"manylinux_{version.replace('.', '_')}_{platform.machine()}"
    assert only("python/wiber_server-*").stem.endswith(tag)
    if shutil.which("dpkg-deb"):
        assert f"libc6 (>= {version})" in run("dpkg-deb", "--field", only("*.deb"), "Depends")

    # Patch the old loader and libraries into a copy of each program. Starting one program through the old loader would
    # not be enough, because the programs start each other.
    loader, patchelf = libraries / f"ld-{version}.so", f"{GLIBC}/bin/patchelf"
    for name in PROGRAMS:
        copy = shutil.copy(programs / name, tmp_path)
        run(patchelf, "--set-interpreter", loader, "--force-rpath", "--set-rpath", f"{libraries}:{GLIBC}/lib", copy)
        loaded = re.findall(r"=> (.*)", run("env", "LD_TRACE_LOADED_OBJECTS=1", copy))
        assert loaded and all(Path(path).is_relative_to(GLIBC) for path in loaded), loaded
    survive_a_crash(tmp_path)


def test_the_wheels_pass_the_check_of_twine() -> None:
    subprocess.run([sys.executable, "-m", "twine", "check", "--strict", *PACKAGES.glob("python/*")], check=True)


def test_the_wheels_run_a_job(programs: Path, tmp_path: Path) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    run(sys.executable, "-m", "pip", "--python", "venv", "install", "--no-index", *PACKAGES.glob("python/*"))
    assert_same_programs(programs, tmp_path / "venv/bin")
    assert run("venv/bin/python", "-c", PYTHON_JOB) == "sent to ada\n"


@with_npm
def test_the_npm_packages_run_a_job(programs: Path, project: Path) -> None:
    assert_same_programs(programs, only("node_modules/wiber-server-*/bin", project))
    assert "sent to ada\n" in run("node", "--input-type=module", "--eval", NODE_JOB, cwd=project)


@with_npm
def test_the_library_for_pages_needs_only_its_peers(project: Path, tmp_path: Path) -> None:
    assert not {"centrifuge", "react"} & {path.name for path in (project / "node_modules").iterdir()}
    sdk = Path(__file__).parents[2] / "node/sdk"
    shutil.copytree(project / "node_modules/wiber", tmp_path / "node_modules/wiber")
    for peer in "centrifuge", "react":
        (tmp_path / "node_modules" / peer).symlink_to(sdk / "node_modules" / peer)
    script = (
        'console.log(typeof (await import("wiber/browser")).connect, typeof (await import("wiber/react")).useThread)'
    )
    assert run("node", "--input-type=module", "--eval", script) == "function function\n"


@with_npm
def test_the_commands_of_npm_need_no_node(project: Path) -> None:
    for name in PROGRAMS:
        for folder in ".bin", "wiber-server/bin":
            command = project / "node_modules" / folder / name
            assert run("env", "PATH=/nowhere", command, "--version").startswith(f"{name} ")


@with_npm
def test_a_command_that_node_runs_passes_on_signals_and_exit_codes(project: Path) -> None:
    wiber = project / "node_modules/.bin/wiber"
    with cluster("node", wiber):
        assert subprocess.run(["node", wiber, "--unknown"], check=False).returncode == 2


@with_npm
def test_a_command_names_the_missing_package_of_its_platform(project: Path) -> None:
    alone = shutil.copytree(project / "node_modules/wiber-server", Path("alone"))
    [needed] = json.loads((alone / "package.json").read_text())["optionalDependencies"]
    ended = subprocess.run([alone / "bin/wiber"], capture_output=True, text=True, check=False)
    assert ended.returncode == 1 and f"the package {needed} is not installed" in ended.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="the image is made on Linux")
def test_the_image_has_the_programs_and_certificates(programs: Path) -> None:
    assert_same_programs(programs, PACKAGES / "container/root/usr/bin")
    assert only("container/root/etc/ssl/certs/ca-certificates.crt").read_text().count("BEGIN CERTIFICATE") > 50

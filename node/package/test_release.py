"""Tests the steps of a release with small stand-ins for the programs of the four platforms. Nothing is uploaded."""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import threading
import tomllib
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import libraries

HERE = Path(__file__).parent
VERSION = tomllib.loads((libraries.ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
TAGS = {
    "linux-x86_64": "manylinux_2_28_x86_64",
    "linux-aarch64": "manylinux_2_28_aarch64",
    "darwin-x86_64": "macosx_11_0_x86_64",
    "darwin-arm64": "macosx_11_0_arm64",
}

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="a release is gathered on Linux")


def release(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([HERE / "release", *arguments], stderr=subprocess.PIPE, text=True, check=False)


def write_script(path: Path, text: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def write_bundle(platform: str, tag: str) -> None:
    programs, out = Path("programs"), Path(platform)
    for name in libraries.PROGRAMS:
        write_script(programs / name, f"echo {platform}")
    libraries.write_packages(programs, out, VERSION, tag)
    (out / f"wiber-{VERSION}-{platform}.tar.gz").touch()
    (out / f"wiber_{VERSION}_{platform}.deb").touch()
    shutil.make_archive(f"target/bundles/{platform}", "tar", out)


@pytest.fixture(autouse=True)
def stand_ins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Makes an empty folder the working directory. Returns a folder that comes first in `PATH`, so that scripts
    placed there replace the machine's programs.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{Path(sys.executable).parent}", prepend=os.pathsep)
    monkeypatch.setenv("GITHUB_REPOSITORY", "Owner/wiber")
    monkeypatch.setenv("GITHUB_SHA", "this")
    return tmp_path / "bin"


@pytest.mark.parametrize(
    ("need", "claim"),
    [("GLIBC_2.9", 28), ("GLIBC_2.34", 34), ("GLIBC_ABI_DT_RELR", 36), ("RELR 0x0", 36), ("GLIBC_ABI_OTHER", None)],
)
def test_a_wheel_never_claims_less_than_its_programs_need(stand_ins: Path, need: str, claim: int | None) -> None:
    write_script(stand_ins / "objdump", f"echo '  {need}\n    0x06969188 0x00 21 GLIBC_2.28'")
    if claim:
        assert libraries.platform_tag(stand_ins).startswith(f"manylinux_2_{claim}_")
    else:
        with pytest.raises(subprocess.CalledProcessError):
            libraries.platform_tag(stand_ins)


def test_the_tag_must_be_the_version() -> None:
    assert release("check", f"v{VERSION}").returncode == 0
    assert f"use the tag v{VERSION}" in release("check", "v0.0.1").stderr


def test_a_release_needs_every_platform_and_the_oldest_glibc() -> None:
    write_bundle("linux-x86_64", TAGS["linux-x86_64"])
    assert "linux-aarch64.tar is missing" in release("gather").stderr
    write_bundle("linux-aarch64", "manylinux_2_39_aarch64")
    assert "linux-aarch64 has no wheel" in release("gather").stderr


def test_npm_takes_only_the_package_of_its_platform_from_a_registry() -> None:
    for platform, tag in TAGS.items():
        write_bundle(platform, tag)
    gathered = release("gather")
    assert gathered.returncode == 0, gathered.stderr
    assert len(os.listdir("target/publish/python")) == 5
    assert len(Path("target/publish/files/SHA256SUMS").read_text().splitlines()) == 6

    folder = Path("target/publish/npm")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as registry:
        url = f"http://127.0.0.1:{registry.server_port}"
        for path in list(folder.iterdir()):
            with tarfile.open(path) as package:
                file = package.extractfile("package/package.json")
                assert file
                manifest = json.load(file) | {"dist": {"tarball": f"{url}/{path.name}"}}
            assert manifest["repository"]["url"] == "git+https://github.com/Owner/wiber.git"
            listing = {"name": manifest["name"], "dist-tags": {"latest": VERSION}, "versions": {VERSION: manifest}}
            (folder / manifest["name"]).write_text(json.dumps(listing))
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        options = f"--registry {url} --noproxy 127.0.0.1 --cache cache --no-audit --no-update-notifier".split()
        Path("package.json").write_text("{}")
        try:
            subprocess.run(["npm", "install", "wiber-server", *options], check=True)
            assert subprocess.check_output("node_modules/.bin/wiber", text=True) == f"linux-{os.uname().machine}\n"
            # The same lock file must also work on another platform.
            subprocess.run(["npm", "ci", "--os", "darwin", "--cpu", "arm64", *options], check=True)
            assert [path.name for path in Path("node_modules").glob("wiber-server-*")] == ["wiber-server-darwin-arm64"]
        finally:
            registry.shutdown()


def write_npm(stand_ins: Path, case: str) -> None:
    others = 'view*) echo E404; exit 1 ;; *) basename "$2" >>uploaded'
    write_script(stand_ins / "npm", f'case "$*" in {case} ;; {others} ;; esac')


@pytest.mark.parametrize(
    ("step", "case", "cause"),
    [
        ("upload-npm", "view*darwin*gitHead) echo other", "from the commit other"),
        ("upload-npm", "view*version) echo 10.0.0", "the latest release"),
        ("upload-npm", "view*darwin*) echo E503; exit 1", "E503"),
        ("check-npm", "*) echo This command requires you to be logged in", "trust-npm"),
    ],
)
def test_a_release_in_doubt_uploads_nothing(stand_ins: Path, step: str, case: str, cause: str) -> None:
    write_npm(stand_ins, case)
    done = release(step)
    assert (done.returncode, cause in done.stderr, Path("uploaded").exists()) == (1, True, False)


@pytest.mark.parametrize(
    ("view", "calls"),
    [
        ("echo release not found; exit 1", "view create upload edit"),
        ("echo true", "view upload edit"),
        ("echo false", "view"),
        ("echo HTTP 502; exit 1", "view"),
    ],
)
def test_only_a_draft_on_github_gets_files(stand_ins: Path, view: str, calls: str) -> None:
    write_script(stand_ins / "gh", f'echo "$2" >>calls; if [ "$2" = view ]; then {view}; fi')
    assert release("upload-github").returncode == ("502" in view)
    assert Path("calls").read_text().split() == calls.split()


def test_a_repeated_upload_to_npm_adds_what_is_missing_with_the_platforms_first(stand_ins: Path) -> None:
    write_npm(stand_ins, "view*linux*gitHead) echo this")
    assert shutil.which("npm") == str(stand_ins / "npm")
    assert release("upload-npm").returncode == 0
    names = ["wiber-server-darwin-x64", "wiber-server-darwin-arm64", "wiber-server", "wiber"]
    assert Path("uploaded").read_text().split() == [f"{name}-{VERSION}.tgz" for name in names]

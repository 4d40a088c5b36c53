"""Builds the wheels and the npm packages `wiber` and `wiber-server`: `libraries.py PROGRAMS OUT VERSION`.

It downloads no build tool. The TypeScript library must be compiled already.

`libraries.py --launcher OUT VERSION` rebuilds npm's `wiber-server`. Run it after adding the packages of more
platforms to OUT.
"""

import base64
import hashlib
import io
import json
import os
import platform
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PYTHON, TYPESCRIPT = ROOT / "node/sdk/python", ROOT / "node/sdk/typescript"
LICENSE = "MIT OR Apache-2.0"
SERVER = "The programs wiber, wiber-node and wiber-gateway of Wiber, a messaging system with a job queue"
SERVER_README = (HERE / "server.md").read_text()
PROGRAMS = ["wiber", "wiber-node", "wiber-gateway"]
Files = dict[str, bytes]


def read(folder: Path, pattern: str, prefix: str = "") -> Files:
    return {f"{prefix}{path.relative_to(folder)}": path.read_bytes() for path in sorted(folder.glob(pattern))}


def mode_of(name: str) -> int:
    return 0o755 if Path(name).parent.name in ("bin", "scripts") else 0o644


def write_wheel(
    out: Path, name: str, version: str, tag: str, metadata: str, files: Files, entry_points: str = ""
) -> None:
    stem = f"{name.replace('-', '_')}-{version}"
    info = f"{stem}.dist-info"
    head = f"Metadata-Version: 2.4\nName: {name}\nVersion: {version}\nLicense-Expression: {LICENSE}\n"
    head += "".join(f"License-File: {file}\n" for file in read(ROOT, "LICENSE-*"))
    head += "Description-Content-Type: text/markdown\n"
    is_pure = str(tag == "any").lower()
    files = files | read(ROOT, "LICENSE-*", f"{info}/licenses/")
    files[f"{info}/METADATA"] = (head + metadata).encode()
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nRoot-Is-Purelib: {is_pure}\nTag: py3-none-{tag}\n".encode()
    if entry_points:
        files[f"{info}/entry_points.txt"] = entry_points.encode()
    record = ""
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record += f"{path},sha256={digest},{len(content)}\n"
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()
    out.mkdir(parents=True, exist_ok=True)
    with zipfile.ZipFile(out / f"{stem}-py3-none-{tag}.whl", "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100000 | mode_of(path)) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


def write_npm_package(out: Path, manifest: dict[str, object], files: Files) -> None:
    # Add the repository, because npm checks that a package is published from the repository in its manifest. Add the
    # commit, so that a rerun of the release can check that the published package came from the same commit.
    if repository := os.environ.get("GITHUB_REPOSITORY"):
        source = {"type": "git", "url": f"git+https://github.com/{repository}.git"}
        manifest = manifest | {"repository": source, "gitHead": os.environ["GITHUB_SHA"]}
    files = files | read(ROOT, "LICENSE-*") | {"package.json": json.dumps(manifest, indent=2).encode()}
    out.mkdir(parents=True, exist_ok=True)
    with tarfile.open(out / f"{manifest['name']}-{manifest['version']}.tgz", "w:gz", compresslevel=6) as package:
        for path, content in files.items():
            entry = tarfile.TarInfo(f"package/{path}")
            entry.size, entry.mode = len(content), mode_of(path)
            package.addfile(entry, io.BytesIO(content))


def platform_tag(programs: Path) -> str:
    """Returns the wheel's platform tag, which names the oldest system version that can run the programs."""
    if sys.platform == "darwin":
        # `./dev package` builds for macOS 11.0.
        return f"macosx_11_0_{platform.machine()}"
    glibc = subprocess.check_output([HERE / "needed-glibc", *programs.iterdir()], text=True)
    return f"manylinux_2_{int(glibc.split('.')[1])}_{platform.machine()}"


def write_npm_server(out: Path, name: str, version: str, fields: dict[str, object], files: Files) -> None:
    # Without `preferUnplugged`, Yarn may keep the files in a zip archive, where they cannot be started.
    manifest = {"name": name, "version": version, "description": SERVER, "license": LICENSE, "preferUnplugged": True}
    write_npm_package(out / "npm", manifest | fields, files | {"README.md": SERVER_README.encode()})


def write_npm_launcher(out: Path, version: str) -> None:
    """Writes the npm package `wiber-server`, whose commands only launch the real programs. Those are in a separate
    package for each platform.

    `wiber-server` depends only on the platform packages found in `out`, so that installing from these files
    needs no registry.
    """
    suffix = f"-{version}.tgz"
    platforms = {path.name.removesuffix(suffix): version for path in sorted(out.glob(f"npm/wiber-server-*{suffix}"))}
    # Keep the commands under `bin/`, because all versions of the library, including released ones, start
    # `wiber-server/bin/wiber`.
    commands = {name: f"bin/{name}" for name in PROGRAMS}
    launcher = (HERE / "launcher").read_text()
    files = {path: launcher.replace("@PROGRAM@", name).encode() for name, path in commands.items()}
    write_npm_server(out, "wiber-server", version, {"bin": commands, "optionalDependencies": platforms}, files)


def write_packages(programs: Path, out: Path, version: str, tag: str) -> None:
    project = tomllib.loads((PYTHON / "pyproject.toml").read_text())["project"]
    manifest = json.loads((TYPESCRIPT / "package.json").read_text())
    if {project["version"], manifest["version"]} != {version}:
        sys.exit(f"The libraries in node/sdk must have the version of the programs, {version}.")

    metadata = f"Summary: {project['description']}\nRequires-Python: {project['requires-python']}\n"
    metadata += f"\n{(PYTHON / 'README.md').read_text()}"
    plugin = f"[pytest11]\nwiber = {project['entry-points']['pytest11']['wiber']}\n"
    sources = read(PYTHON, "wiber/**/*.py") | read(PYTHON, "wiber/py.typed")
    write_wheel(out / "python", "wiber", version, "any", metadata, sources, plugin)
    scripts = read(programs, "*", f"wiber_server-{version}.data/scripts/")
    write_wheel(out / "python", "wiber-server", version, tag, f"Summary: {SERVER}\n\n{SERVER_README}", scripts)

    if not (TYPESCRIPT / "dist").exists():
        return print("No npm packages: they need Node.")
    del manifest["scripts"]
    write_npm_package(out / "npm", manifest, read(TYPESCRIPT, "dist/**/*.*") | read(TYPESCRIPT, "README.md"))
    system, cpu = "linux" if "linux" in tag else "darwin", "x64" if tag.endswith("x86_64") else "arm64"
    needs: dict[str, object] = {"os": [system], "cpu": [cpu]}
    if system == "linux":
        needs["libc"] = ["glibc"]
    write_npm_server(out, f"wiber-server-{system}-{cpu}", version, needs, read(programs, "*", "bin/"))
    write_npm_launcher(out, version)


if __name__ == "__main__":
    if sys.argv[1] == "--launcher":
        write_npm_launcher(Path(sys.argv[2]), sys.argv[3])
    else:
        write_packages(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3], platform_tag(Path(sys.argv[1])))

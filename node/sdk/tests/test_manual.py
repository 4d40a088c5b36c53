"""Runs the manual's examples as a new user would: with the built packages, in an empty folder, on the default
ports.

If the first line of a code block names a file, the block is written to that file. The remaining blocks of each
language are joined into one program. In a `console` block, each command is followed by lines that its output
must contain; `…` matches any text. A block is skipped if its first line ends in "with Celery" or "with BullMQ",
because it shows code for that product.
"""

import os
import re
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

import pytest
from nodes import PATIENCE, ROOT, SDK, wait_for

#: Each page runs in a network of its own.
ISOLATED = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--map-current-user", "--keep-caps"]
PREPARATIONS = {
    # Use the tests' own pip, because installing another one takes seconds.
    "python": 'python3 -m venv --without-pip .venv\npython -m pip install "$PACKAGES"/python/*.whl',
    "npm": 'npm init -y && npm install "$PACKAGES"/npm/*.tgz',
}
#: A page with both languages runs once for each, because their examples use the same queues.
PAGES = {
    "docs/start/first-messages.md": PREPARATIONS["python"],
    "docs/jobs/tutorial.md python": "",
    "docs/jobs/tutorial.md ts": "",
    "docs/jobs/work.md python": PREPARATIONS["python"] + "\nwiber up &",
    "docs/jobs/work.md ts": PREPARATIONS["npm"] + "\nnpx wiber up &",
    "docs/jobs/celery.md": PREPARATIONS["python"] + "\nwiber up &",
    "docs/jobs/bullmq.md": PREPARATIONS["npm"] + "\nnpx wiber up &",
    "docs/jobs/python.md": PREPARATIONS["python"] + "\nwiber up &",
    "docs/jobs/typescript.md": PREPARATIONS["npm"] + "\nnpx wiber up &",
}


def run(command: str, expected: list[str]) -> None:
    print(f"$ {command}", flush=True)
    patterns = [".*".join(map(re.escape, line.split("…"))) for line in expected]
    out = Path(tempfile.mkstemp(dir="..")[1])

    def attempt() -> bool:
        with out.open("w") as file:
            process = subprocess.Popen(["bash", "-ec", command.removesuffix("&")], stdout=file, stderr=file)
        if command.endswith("&"):
            return wait_for("its output", lambda: is_expected() and process.poll() is None)
        return process.wait(3 * PATIENCE) == 0 and is_expected()

    def is_expected() -> bool:
        return all(re.search(pattern, out.read_text()) for pattern in patterns)

    try:
        # Retry these two commands, because they depend on a program that has just started in the background.
        assert wait_for(command, attempt) if command.startswith(("curl", "wiber jobs show")) else attempt()
    finally:
        print(out.read_text())
    if "venv" in command:
        # The manual tells the user to install some packages from the registry. Instead, let the new virtual environment
        # import them from the environment that runs the tests.
        [packages] = Path().glob(".venv/lib/*/site-packages")
        (packages / "tools.pth").write_text(sysconfig.get_path("purelib"))


def blocks_of(page: str) -> list[tuple[str, str]]:
    """Returns the language and the text of each block to run."""
    path, _, only = page.partition(" ")
    text = (ROOT / path).read_text()
    if path == "docs/jobs/tutorial.md":
        text = text.split("## The same in TypeScript\n")[only == "ts"]
    if path == "docs/jobs/work.md":
        # Skip the section "Other workers". The tests of the gateway and of the command already cover it.
        text = text[: text.index("## Other workers\n")] + (SDK / "tests/work-checks.md").read_text()
    return [
        (language, code)
        for language, code in re.findall(r"^```(\w+)\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
        if (not only or language in (only, "console")) and not re.match(r".* with (Celery|BullMQ)\n", code)
    ]


def follow(page: str) -> None:
    for command in PAGES[page].splitlines():
        run(command, ["Wiber: http"] if command.endswith("wiber up &") else [])
    run_blocks(page)
    if page.startswith("docs/jobs/work.md"):
        # Run `steps.md` in the same test as `work.md`. Reusing the installation and the cluster saves most of the time
        # that a separate test would need.
        run_blocks(page.replace("work.md", "steps.md"))


def run_blocks(page: str) -> None:
    programs = {"python": "", "ts": ""}
    for language, text in blocks_of(page):
        if file := re.match(r"(#|//) (\S+\.\w+)\n", text):
            Path(file[2]).write_text(text)
        elif language == "console":
            for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
                run(step.splitlines()[0], step.splitlines()[1:])
        elif language != "bash":
            programs[language] += text
    if programs["python"]:
        Path("page.py").write_text(programs["python"])
        run("python page.py", [])
    if programs["ts"]:
        Path("page.mts").write_text(programs["ts"])
        types = "--types node" if '"node:' in programs["ts"] else ""
        run(f"npx tsc {types} --strict --module nodenext --target es2022 page.mts && node page.mjs", ["sent"])


@pytest.mark.parametrize("page", PAGES)
def test_the_examples_run(page: str, tmp_path: Path) -> None:
    if (
        not os.environ.get("CI")
        and subprocess.run(["sh", "-c", " ".join([*ISOLATED, "ip link"])], check=False).returncode
    ):
        pytest.skip("it needs Linux with namespaces, and ip")
    (tmp_path / "node_modules").symlink_to(SDK / "node_modules")
    (tmp_path / "new").mkdir()
    path = [folder for folder in os.environ["PATH"].split(":") if not (Path(folder) / "wiber").exists()]
    variables = {
        "PATH": ":".join([f"{tmp_path}/new/.venv/bin", *path]),
        "HOME": str(tmp_path),
        "PACKAGES": str(ROOT / "target/package"),
        "PIP_NO_INDEX": "1",
        "npm_config_offline": "true",
        "NO_COLOR": "1",
        "WIBER_PANIC_FILE": os.environ["WIBER_PANIC_FILE"],
    }
    subprocess.run([*ISOLATED, sys.executable, "-B", __file__, page], cwd=tmp_path / "new", env=variables, check=True)


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    follow(sys.argv[1])

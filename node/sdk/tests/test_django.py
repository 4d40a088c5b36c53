"""Tests `wiber.django`, and runs the examples in the Django guide and the outbox guide. Django runs in a separate
Python environment, which `./dev` installs.
"""

import os
import re
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Start
from nodes import PATIENCE, ROOT, SDK, Nodes
from postgres import running_postgres

PYTHON = os.environ.get("WIBER_DJANGO_PYTHON", "")
with_django = pytest.mark.skipif(not (PYTHON or os.environ.get("CI")), reason="it needs Python 3.12 with Django")


@pytest.fixture(autouse=True)
def _installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Starts a node, and unpacks the library's wheel for the test's programs. Under `./dev frameworks`, which
    builds no wheel, links to the source folder instead.
    """
    if os.environ.get("WIBER_FRAMEWORKS"):
        (tmp_path / "packages").symlink_to(SDK / "python")
    else:
        [wheel] = ROOT.glob("target/package/python/wiber-*.whl")
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(tmp_path / "packages")
    node = Nodes(tmp_path / "node", 1)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}/packages:{SDK}/tests")
    monkeypatch.setenv("WIBER_ADDR", node.addresses)
    monkeypatch.chdir(tmp_path)
    try:
        node.start()
        node.ask("PUB ready yes")
        yield
    finally:
        node.end()


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=5 * PATIENCE).stdout


def blocks(page: str) -> list[tuple[str, str]]:
    return re.findall(r"^```(\w+)\n(.*?)^```", (ROOT / "docs/jobs" / page).read_text(), re.DOTALL | re.MULTILINE)


@with_django
def test_the_backend_works_through_a_restart_of_the_database(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    django = PYTHON, "-m", "django"

    def run_cases(*names: str) -> None:
        run(PYTHON, "-c", "import django, unittest; django.setup(); unittest.main('django_shop.cases')", *names)

    with running_postgres("--fsync=off") as postgres:
        monkeypatch.setenv("PGHOST", str(postgres.folder))
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "django_shop.settings")
        run(*django, "migrate")
        worker = start(*django, "wiber_work", "--concurrency", "4")
        run_cases("Connections")
        postgres.crash()
        postgres.start()
        run_cases("Connections", "Results")
        worker.await_line("stopped")
        assert worker.said("finished flaky") == ["SUCCESSFUL 2", "FAILED 3"]
        worker.process.terminate()
        assert worker.await_end() == 0
        worker = start(*django, "wiber_work", "--processes", "1")
        run_cases("Connections", "Processes")
        assert worker.await_line("finished crash") == "FAILED 3"


@with_django
def test_plain_tasks_need_no_backport_and_no_migrations(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    django = PYTHON, "-m", "django"
    count_caches = *django, "shell", "-v0", "-c", "from django_plain.tasks import count_caches; count_caches()"
    with running_postgres("--fsync=off") as postgres:
        monkeypatch.setenv("PGHOST", str(postgres.folder))
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "django_plain.settings")
        run(*django, "migrate", "--run-syncdb")
        start(*django, "wiber_work")
        assert run(*count_caches) == "1\n"
        postgres.crash()
        postgres.start()
        assert run(*count_caches) == "1\n"
        assert '"set_aside": 0' in run(*django, "wiber_outbox")


@with_django
def test_the_guide_to_django_runs(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(Path(PYTHON).parent), prepend=":")
    for language, text in blocks("django.md"):
        if language == "python":
            with Path(text.split()[1]).open("a") as file:
                file.write(text)
            continue
        for command, *expected in map(str.splitlines, re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]):
            if "wiber_work" in command:
                worker = start(*command.split())
                worker.await_line(*expected)
                worker.process.terminate()
                assert worker.await_end() == 0
            else:
                assert re.search(".*".join(map(re.escape, "".join(expected).split("…"))), run("sh", "-ec", command))


def test_the_guide_to_the_outbox_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    programs = dict(blocks("outbox.md"))
    Path("page.py").write_text(programs["python"])
    Path("page.mts").write_text(programs["ts"])
    [package] = ROOT.glob("target/package/npm/wiber-[0-9]*.tgz")
    Path("node_modules/wiber").mkdir(parents=True)
    run("tar", "-xzf", str(package), "-C", "node_modules/wiber", "--strip-components=1")
    for name in "pg", "@types":
        Path("node_modules", name).symlink_to(SDK / "node_modules" / name)
    run(f"{SDK}/node_modules/.bin/tsc", "--strict", "--module", "nodenext", "--target", "es2022", "page.mts")
    with running_postgres("--fsync=off") as postgres:
        monkeypatch.setenv("DATABASE_URL", postgres.url())
        assert run(sys.executable, "page.py") == run("node", "page.mjs") == "sent for order 4711\n"

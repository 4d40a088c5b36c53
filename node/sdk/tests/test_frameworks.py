"""Tests the Python library inside popular servers and tools. `./dev frameworks` also runs the more expensive tests."""

import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import wiber
from conftest import Start
from nodes import PATIENCE, SDK

dear = pytest.mark.skipif("WIBER_FRAMEWORKS" not in os.environ, reason="./dev frameworks runs it")
pytestmark = pytest.mark.usefixtures("new_queue")
PATCH = "from gevent import monkey; monkey.patch_all()\n"
TASKS = """
import asyncio, os, time, wiber
queue = wiber.Queue(os.environ["QUEUE"], max_deliveries=1)

@queue.task(name="double")
def double(number: int) -> int:
    assert asyncio._get_running_loop() is None
    return 2 * number
"""
GEVENT = """
import gevent

@queue.task
async def nap() -> None:
    gevent.sleep(0.01)  # The other loop runs its tasks in the middle of this one.
    await asyncio.sleep(0.01)

async def main():
    return await (await nap.aenqueue()).aresult(60)

with wiber.Worker(queue, concurrency=8):
    calls = [gevent.spawn(lambda n: nap.enqueue().result(60) or double.enqueue(n).result(60), n) for n in range(20)]
    assert [call.get() for call in calls] == list(range(0, 40, 2))
    assert asyncio._get_running_loop() is None and asyncio.run(main()) is None
    if not (child := os.fork()):
        os._exit(double.enqueue(3).result(60))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 6
"""
DJANGO = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DEBUG=True, DATABASES={"default": database})

def view(request, number):
    from django.db import connection
    doubled = double.enqueue(number).result(60)
    return HttpResponse(connection.cursor().execute("select %s", [doubled]).fetchone())

urlpatterns, application = [path("<int:number>", view)], get_wsgi_application()
double.enqueue(0)  # With preloading, this connects before the fork.
"""
#: Django itself does not work if gevent patches after its import.
WSGI = """
def application(request, start):
    doubled = double.enqueue(int(request["PATH_INFO"][1:])).result(60)
    assert asyncio._get_running_loop() is None
    start("200 OK", [])
    return [b"%d" % doubled]

double.enqueue(0)
"""
FASTAPI = """
import contextlib, fastapi

@contextlib.asynccontextmanager
async def lifespan(app):
    async with wiber.Worker(queue, concurrency=4, grace=5):
        yield

application = fastapi.FastAPI(lifespan=lifespan)

@application.get("/{number}")
async def view(number: int) -> int:
    return await (await double.aenqueue(number)).aresult(60)
"""
FREEZEGUN = """
import datetime, freezegun, pytest

@queue.task
def age(born: datetime.datetime, day: datetime.date) -> datetime.timedelta:
    return datetime.datetime.now() - born

@freezegun.freeze_time("2001-01-02")
def test_frozen(wiber_workers):
    assert age.enqueue(datetime.datetime(2001, 1, 1), datetime.date.today()).result(60).days == 1
    with pytest.raises(wiber.TimedOut):
        double.options(delay=600).enqueue(1).result(0.1)

def test_moved(wiber_workers):
    with freezegun.freeze_time("2100-01-01", auto_tick_seconds=3600):
        assert double.options(delay=0.5).enqueue(1).result(60) == 2
"""
SENTRY = """
import contextlib, sentry_sdk

events = []

class Kept(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        events.extend(filter(None, [envelope.get_event()]))

sentry_sdk.init(transport=Kept(), auto_enabling_integrations=False)
sentry_sdk.set_tag("service", "shop")

@queue.task
def plain(user: str) -> None:
    if user:
        sentry_sdk.set_user({"id": user})
    wiber.current_job().wait("pause", 0.01)
    raise KeyError(user)

@queue.task
async def awaited(user: str) -> None:
    plain(user)

with wiber.Worker(queue):
    for job in (task.enqueue(user) for task in (plain, awaited) for user in ("ada", "")):
        with contextlib.suppress(wiber.JobFailed):
            job.result(60)
seen = [(of.get("user", {}).get("id"), of["tags"]["service"], of["exception"]["values"][0]["type"]) for of in events]
assert seen == [("ada", "shop", "KeyError"), (None, "shop", "KeyError")] * 2, seen
"""
#: It needs `is_traced`, which starts a span as the instrumentation of a database driver does.
RELAY = """
import sqlite3, time, wiber

def connect():
    connection = sqlite3.connect("shop.db")
    connection.set_trace_callback(lambda _: queries.append(is_traced()))
    return connection

queries = []
with sqlite3.connect("shop.db") as connection:
    wiber.outbox.create_table(connection)
with wiber.outbox.Relay(connect):
    while len(queries) < 12:
        time.sleep(0.01)
    assert is_traced() and not any(queries)
"""
OTEL_SPANS = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

trace.set_tracer_provider(TracerProvider())
is_traced = lambda: trace.get_tracer("sql").start_span("query").is_recording()
"""
SENTRY_SPANS = """
import sentry_sdk, sentry_sdk.traces

class Nowhere(sentry_sdk.Transport):
    def capture_envelope(self, envelope): ...

streaming = {"_experiments": {"trace_lifecycle": "stream"}} if sentry_sdk.VERSION < "3" else {}
sentry_sdk.init(transport=Nowhere(), auto_enabling_integrations=False, traces_sampler=lambda _: 1, **streaming)

def is_traced():
    with sentry_sdk.traces.start_span(name="query") as span:
        return span.sampled
"""
GUNICORN = "gunicorn app --workers 2 --bind fd://{} --no-control-socket --graceful-timeout 5"
UWSGI = (
    "uwsgi --module app --master --processes 2 --threads 2 --die-on-term --worker-reload-mercy 5 --http-socket fd://{}"
)


@pytest.mark.parametrize(
    ("code", "command"),
    [
        pytest.param(PATCH + TASKS + GEVENT, "", id="gevent"),
        pytest.param(TASKS + PATCH + GEVENT, "", id="gevent patches late"),
        pytest.param(TASKS + FREEZEGUN, "-m pytest -p wiber.fixtures", id="freezegun", marks=dear),
        pytest.param(TASKS + SENTRY, "", id="sentry", marks=dear),
        pytest.param(OTEL_SPANS + RELAY, "", id="a relay makes no spans for OpenTelemetry"),
        pytest.param(SENTRY_SPANS + RELAY, "", id="a relay makes no spans for sentry", marks=dear),
    ],
)
def test_a_program_passes_its_checks(code: str, command: str, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(code)
    # Use a host name, so that the connection goes through the resolver.
    address = os.environ["WIBER_ADDR"].replace("127.0.0.1", "localhost")
    program = start(sys.executable, *command.split(), "app.py", WIBER_ADDR=address)
    assert program.await_end() == 0, "\n".join(program.said(""))


@pytest.mark.parametrize("places", ["--concurrency=2", pytest.param("--processes=1", marks=dear)])
def test_the_command_works_under_gevent(places: str, new_queue: str, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(PATCH + TASKS)
    worker = start(sys.executable, "-m", "wiber", "work", "app", places)
    assert wiber.Queue(new_queue).enqueue({"number": 2}, name="double").result(PATIENCE) == 4
    worker.process.terminate()
    assert worker.await_end() == 0


@dear
@pytest.mark.parametrize(
    ("code", "command"),
    [
        pytest.param(TASKS + DJANGO, f"{GUNICORN} -k gevent", id="gunicorn with gevent"),
        pytest.param(TASKS + DJANGO, f"{GUNICORN} --preload", id="gunicorn with preload"),
        pytest.param(TASKS + WSGI, f"{GUNICORN} -k gevent --preload", id="gunicorn with both"),
        pytest.param(PATCH + TASKS + DJANGO, f"{GUNICORN} -k gevent --preload", id="gunicorn with an early patch"),
        pytest.param(TASKS + DJANGO, UWSGI, id="uwsgi"),
        pytest.param(TASKS + FASTAPI, "uvicorn app:application --fd {}", id="fastapi"),
    ],
)
def test_a_server_enqueues_waits_and_ends(code: str, command: str, start: Start, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(code)
    if FASTAPI not in code:
        (tmp_path / "tasks.py").write_text(TASKS)
        start(sys.executable, "-m", "wiber", "work", "tasks")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(8) as threads:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        server = subprocess.Popen(
            command.format(listener.fileno()).split(),
            cwd=tmp_path,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            answers = threads.map(
                lambda n: json.load(urllib.request.urlopen(f"{url}/{n}", timeout=PATIENCE)), range(40)
            )
            assert list(answers) == list(range(0, 80, 2))
            server.terminate()
            server.wait(PATIENCE)
        finally:
            if server.poll() is None:
                os.killpg(server.pid, signal.SIGKILL)
                server.wait()


@dear
def test_pyright_rejects_what_mypy_rejects(tmp_path: Path) -> None:
    source = (SDK / "tests/typed.py").read_text()
    (tmp_path / "typed.py").write_text("# pyright: strict\n" + source.replace("# type: ignore", "#"))
    command = ["pyright", "--outputjson", "--pythonpath", sys.executable, "typed.py"]
    found = json.loads(subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, check=False).stdout)
    errors = {
        of["range"]["start"]["line"]: of["message"] for of in found["generalDiagnostics"] if of["severity"] == "error"
    }
    assert errors.keys() == {at for at, text in enumerate(source.splitlines(), 1) if "# type: ignore" in text}, errors

"""Python's tasks, middleware, traces, warnings and helpers for tests."""

import asyncio
import contextvars
import enum
import json
import sys
import threading
import traceback
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID

import pydantic
import pytest
import wiber
from nodes import PATIENCE, Nodes, wait_for
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from wiber import testing

T = TypeVar("T")
NOW = datetime(2030, 1, 2, 3, 4, 5, 678_000, timezone.utc)
UserId = NewType("UserId", int)
Use = Callable[[wiber.Middleware], object]
user = contextvars.ContextVar("user", default="nobody")


class Color(enum.Enum):
    RED = "red"


@dataclass(frozen=True)
class Tree:
    price: Decimal
    children: "list[Tree]" = field(default_factory=list)


class Oak(Tree):
    pass


@dataclass
class Box(Generic[T]):
    items: list[T]


class Point(NamedTuple):
    x: int
    day: date | None = None


class Row(TypedDict):
    id: UUID


class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(alias="At")
    secret: pydantic.SecretStr | None = None


@pytest.fixture
def use() -> Iterator[Use]:
    with ExitStack() as stack:
        yield lambda middleware: stack.callback(wiber.use(middleware))


def task_of(hint: Any) -> wiber.Task[..., Any]:
    def echo(value: Any) -> None:
        pass

    echo.__annotations__["value"] = hint
    return wiber.Queue("q").task(echo)


@pytest.mark.parametrize(
    ("hint", "value", "sent"),
    [
        (datetime, NOW, "2030-01-02T03:04:05.678000+00:00"),
        (timedelta, timedelta(minutes=1), 60),
        (bytes, b"\xff", "/w=="),
        (
            Tree,
            Tree(Decimal("1.10"), [Tree(Decimal(2))]),
            {"price": "1.10", "children": [{"price": "2", "children": []}]},
        ),
        (Box[Color], Box([Color.RED]), {"items": ["red"]}),
        (Point, Point(1, NOW.date()), {"x": 1, "day": "2030-01-02"}),
        (Row, {"id": UUID(int=0)}, {"id": str(UUID(int=0))}),
        (list[Model], [Model(At=NOW)], [{"At": "2030-01-02T03:04:05.678000Z", "secret": None}]),
        (dict[UserId, set[Color]], {7: {Color.RED}}, {"7": ["red"]}),
        (tuple[int, Literal["a"]], (1, "a"), [1, "a"]),
        (float | int, 1, 1),
        (datetime | date, NOW.date(), "2030-01-02"),
        (Annotated[int, "note"] | None, None, None),
        (dict, {"1": [None]}, {"1": [None]}),
    ],
)
def test_an_argument_is_json_and_is_rebuilt(hint: Any, value: Any, sent: Any, wiber_enqueued: testing.Captured) -> None:
    (task := task_of(hint)).enqueue(value)
    [arrived] = wiber_enqueued.of(task)
    assert (wiber_enqueued[0].data, arrived["value"], type(arrived["value"])) == ({"value": sent}, value, type(value))


@pytest.mark.parametrize(
    ("hint", "value", "cause"),
    [
        (int, True, "value must be int, not bool"),
        (list[Tree], [Oak(Decimal(1))], r"value\[0\] must be Tree, not Oak"),
        (Sequence[str], "abc", "must be list, not str"),
        (date, NOW, "not datetime"),
        (float, float("nan"), "finite"),
        (Any, NOW, "needs an annotation"),
        (Any, [(1,)], "tuple arrives as list"),
        (dict, {1: 1}, "would arrive as str"),
        (Model, Model(At=NOW, secret=pydantic.SecretStr("x")), "would arrive changed"),
        (pydantic.PositiveInt, -1, "greater than 0"),
        (threading.Thread, None, "cannot carry the type Thread"),
        ("Missing", None, "TYPE_CHECKING"),
        (wiber.Job, None, "current_job"),
    ],
)
def test_a_task_refuses_what_would_arrive_changed(hint: Any, value: Any, cause: str) -> None:
    with pytest.raises(TypeError, match=cause):
        task_of(hint).message(value)


def test_an_annotation_can_name_a_later_class() -> None:
    names: dict[str, Any] = {"wiber": wiber, "__name__": "app"}
    hint = "Later" if sys.version_info >= (3, 14) else "'Later'"
    exec(f"@wiber.Queue('q').task\ndef early(of: {hint}): pass\nLater = int", names)  # noqa: S102
    assert names["early"].message(1).body == b'{"of":1}'


def test_wrong_declarations_are_refused() -> None:
    queue: Any = wiber.Queue("q")
    task = queue.task(lambda: 1, name="a")
    calls: dict[str, Callable[[], object]] = {
        "both the task a": lambda: queue.task(lambda: 2, name="a"),
        "without arguments": lambda: queue.task(lambda x: x, cron="@daily"),
        "no option 'retries'": lambda: queue.task(lambda: 1, retries=3),
        "the job and the error": lambda: queue.task(lambda: 1, on_dead=lambda job: None),
        "time zone": lambda: task.options(at=NOW.replace(tzinfo=None)),
        "no task of the queue other": lambda: wiber.Worker(wiber.Queue("other"), [task]),
        "has no task": wiber.Worker(wiber.Queue("other")).start,
    }
    for cause, call in calls.items():
        with pytest.raises((TypeError, ValueError), match=cause):
            call()


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda task: task.enqueue(1, delay=5), r"options\(delay="),
        (lambda task: task.options(delay="5m").enqueue(1), "number of seconds"),
        (lambda task: task.queue.enqueue(task.message(1)), "task.enqueue"),
        (lambda task: task.queue.schedule("s", task.message(1), every=60), "job_name"),
        (lambda task: task.queue.schedule("s", job_name=task, every=60), "task.name"),
        (lambda task: task.queue.cancel_matching(name=task), "task.name"),
        (wiber.Worker, "takes a queue"),
    ],
)
@pytest.mark.usefixtures("wiber_enqueued")
def test_a_careless_call_is_told_the_way_out(call: Callable[[Any], object], advice: str) -> None:
    with pytest.raises((TypeError, ValueError), match=advice):
        call(task_of(int))


def test_a_wait_that_blocks_an_event_loop_warns(new_queue: str, caplog: pytest.LogCaptureFixture) -> None:
    async def view() -> None:
        wiber.Queue(new_queue).enqueue().result(0.01)

    with pytest.raises(wiber.TimedOut):
        asyncio.run(view())
    assert "aresult" in caplog.text


def test_a_worker_is_idle_while_enqueues_are_captured(wiber_enqueued: testing.Captured) -> None:
    task = task_of(int)
    with wiber.Worker(task.queue) as worker:
        for value in range(20):
            task.enqueue(value)
        assert worker.alive
    assert len(wiber_enqueued.of(task)) == 20


def test_jobs_reach_their_tasks_and_dead_ones_their_hooks(
    wiber_cluster: testing.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    queue, dead, lasts = wiber.Queue("q", max_deliveries=2, backoff=[0]), [], []

    async def broken_hook(job: wiber.Job, error: BaseException) -> None:
        raise OSError

    @queue.task
    def later(at: datetime, /, *days: int, **rest: Color) -> tuple[datetime, list[Color]]:
        return at + timedelta(sum(days)), list(rest.values())

    @queue.task(name="fails", on_dead=broken_hook, cron="0 0 29 2 *")
    async def fails() -> None:
        lasts.append(wiber.current_job().is_last_attempt)
        raise KeyError

    with wiber.Worker(queue, on_dead=lambda job, error: dead.append((job.attempt, type(error)))):
        assert later.enqueue(NOW, 1, 2, a=Color.RED).result(PATIENCE) == later(NOW, 3, a=Color.RED)
        foreign = queue.enqueue({"at": "2030-01-02T03:04:05.678Z"}, name="test_tasks.later")
        assert later.job(foreign.id).result(PATIENCE) == (NOW, [])
        for name, data in ("fails", None), ("newer", {}), (later.name, {"at": "a secret"}):
            with pytest.raises(wiber.JobFailed):
                queue.enqueue(data, name=name).result(PATIENCE)
    assert (lasts, dead) == ([False, True], [(2, KeyError), (2, wiber.UnknownTask), (2, wiber.InvalidData)])
    errors = [of.exc_info[0] for of in caplog.records if of.levelname == "ERROR" and of.exc_info]
    assert errors == [KeyError, OSError, wiber.UnknownTask, wiber.InvalidData] and "a secret" not in caplog.text
    assert [(of["name"], of["job_name"]) for of in queue.schedules()] == [("fails", "fails")]


def test_middleware_surrounds_enqueues_and_attempts_in_fresh_contexts(new_queue: str, use: Use) -> None:
    queue, steps = wiber.Queue(new_queue), []

    class Users(wiber.Middleware):
        def enqueue(self, job: wiber.NewJob) -> Iterator[None]:
            job.headers["user"] = threading.current_thread().name
            yield

        def attempt(self, job: wiber.Job) -> Iterator[None]:
            steps.append(user.get())
            user.set(job.headers["user"])
            try:
                yield
            except KeyError:
                raise wiber.Reject from None

        def on_dead(self, job: wiber.Job, error: BaseException) -> None:
            steps.append(f"dead for {user.get()}")

    class Session(wiber.Middleware):
        async def aattempt(self, job: wiber.Job) -> AsyncIterator[None]:
            steps.append(f"session of {user.get()}")
            yield

    @queue.task
    def plain(key: str) -> str:
        return {"user": user.get()}[key]

    @queue.task
    async def awaited(key: str) -> str:
        return plain(key)

    use(Users()), use(Session())
    me = threading.current_thread().name
    with wiber.Worker(queue, [plain, awaited]):
        for task in plain, awaited:
            assert asyncio.run(task.aenqueue("user")).result(PATIENCE) == me
            with pytest.raises(wiber.JobFailed, match="Reject"):
                queue.enqueue_many([task.message("other")])[0].result(PATIENCE)
    assert steps == ["nobody", "nobody", f"dead for {me}", *["nobody", f"session of {me}"] * 2, f"dead for {me}"]


def test_spans_follow_the_conventions_and_a_deferral_or_sleep_is_no_error(
    new_queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    provider, exporter, queue = TracerProvider(), InMemorySpanExporter(), wiber.Queue(new_queue)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)
    errors = [wiber.Retry(0), wiber.Defer(0)]

    @queue.task
    def flaky() -> None:
        if errors:
            raise errors.pop()
        wiber.current_job().wait("go")

    job = flaky.enqueue()
    with wiber.Worker(queue):
        wait_for("the sleep", job.steps)
        job.signal("go")
        job.result(PATIENCE)
    spans: Any = exporter.get_finished_spans()
    assert [(of.name, of.kind.name, of.status.is_ok, of.attributes.get("error.type")) for of in spans] == [
        (f"send {new_queue}", "PRODUCER", True, None),
        *((f"process {new_queue}", "CONSUMER", not error, error) for error in (None, "Retry", None, None)),
    ]
    assert {of.parent.span_id for of in spans[1:]} == {spans[0].context.span_id}
    assert {of.attributes["messaging.message.id"] for of in spans} == {job.id}


def test_released_calls_warn_of_what_they_drop_or_change(new_queue: str, caplog: pytest.LogCaptureFixture) -> None:
    queue, jobs = wiber.Queue(new_queue, rate="977/1"), list[wiber.Job]()
    with wiber.Worker(queue, jobs.append), wiber.Worker(queue, lambda job: jobs.append(job)):
        queue.enqueue({1: 2}).result(PATIENCE)
    jobs[0].enqueue(queue, [(1, 2)])
    for warning in "counts as seconds", "different functions", "int arrives as str", "tuple arrives as", "has ended":
        assert warning in caplog.text
    task = queue.task(lambda: jobs.append(wiber.current_job()))
    with wiber.Worker(queue):
        task.enqueue().result(PATIENCE)
    with pytest.raises(RuntimeError, match="has ended"):
        jobs[1].enqueue(task.message())


def test_a_task_is_tested_without_a_cluster(wiber_enqueued: testing.Captured) -> None:
    @wiber.Queue("q").task(name="remind")
    def remind(at: datetime) -> int:
        wiber.current_job().enqueue(remind.options(delay=5).message(at))
        return wiber.current_job().attempt

    with testing.running(testing.make_job(attempt=3)) as job:
        assert remind(NOW) == 3
    assert job.enqueued == wiber_enqueued == [testing.Enqueued("q", "remind", {"at": NOW.isoformat()}, {"delay": 5})]
    with pytest.raises(LookupError, match="testing.running"):
        remind(NOW)
    with pytest.raises(RuntimeError, match="no job runs"):
        remind.enqueue(NOW).result(PATIENCE)


def test_the_fixtures_reach_no_other_cluster(
    new_queue: str, shared_node: Nodes, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = wiber.Queue(new_queue, client=wiber.Client(shared_node.addresses))
    task = queue.task(lambda: "ran")
    task.enqueue()
    monkeypatch.setattr("wiber.workers.runner.DECLARED", {task.name: task})
    request.getfixturevalue("wiber_workers")
    assert task.enqueue().result(PATIENCE) == "ran"
    assert [job["state"] for job in shared_node.jobs(new_queue)["jobs"]] == ["waiting"]


def test_an_operators_setting_stays_until_the_code_changes(nodes: Nodes) -> None:
    def after(limit: int, call: Callable[[wiber.Queue], object]) -> Any:
        with wiber.Client(nodes.addresses, timeout=PATIENCE) as client:
            call(wiber.Queue("q", client=client, max_deliveries=limit))
        return json.loads(nodes.ask("QUEUES --name q")[0].split(" ", 2)[2])[0]["max_deliveries"]

    nodes.start()
    nodes.await_ready()
    assert after(3, wiber.Queue.counts) == after(3, wiber.Queue.enqueue) == 3
    nodes.ask("QUEUE q --max-deliveries 7")
    assert after(4, lambda queue: (queue.counts(), queue.jobs(), queue.lanes(), queue.pause())) == 7
    assert after(3, wiber.Queue.enqueue) == 7
    assert after(3, wiber.Queue.declare) == 3
    assert after(4, lambda queue: (queue.counts(), queue.enqueue())) == 4


def test_a_batch_with_ids_declares_a_deleted_queue_again(new_queue: str, shared_node: Nodes) -> None:
    queue = wiber.Queue(new_queue)

    def store(*ids: str) -> list[wiber.Published]:
        return queue.client.batch(queue.message(id=id) for id in ids)

    assert [job.offset for job in store("a", "b") + store("c") + store("c")] == [1, 2, 3, 3]
    with pytest.raises(wiber.Conflict, match="already_stored b") as refused:
        store("d", "b")
    assert refused.value.index == 1
    shared_node.ask(f"TOPIC {new_queue} --delete")
    store("e", "f")
    assert '"waiting":2' in shared_node.ask(f"QUEUES --name {new_queue}")[0]


def test_a_run_of_a_schedule_has_the_attempts_of_its_task(new_queue: str) -> None:
    queue, lasts = wiber.Queue(new_queue, backoff=[0]), []

    @queue.task(name="nightly", max_deliveries=2)
    def nightly() -> None:
        lasts.append(wiber.current_job().is_last_attempt)
        raise KeyError

    queue.schedule("nightly", {}, cron="0 0 29 2 *", job_name="nightly")
    with wiber.Worker(queue):
        for enqueue in lambda: queue.run_schedule("nightly"), nightly.options(max_deliveries=3).enqueue:
            with pytest.raises(wiber.JobFailed):
                enqueue().result(PATIENCE)
    assert lasts == [False, True, False, False, True]


def test_an_error_of_the_library_has_the_path_that_programs_import() -> None:
    assert "".join(traceback.format_exception(wiber.Reject("no"))) == "wiber.Reject: no\n"

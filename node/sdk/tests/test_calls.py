"""Tests that a task receives the same arguments from a job as from a direct call. Where that is impossible, the
library must report the reason.
"""

import asyncio
import collections
import decimal
import enum
import functools
import inspect
import json
import os
import random
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, is_dataclass, make_dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, Union
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import wiber
from nodes import PATIENCE
from opentelemetry import propagate
from wiber import testing
from wiber.forms.codec import type_with_notes
from wiber.forms.message import decoded
from wiber.forms.notices import warn_once

SEEDS = int(os.environ.get("WIBER_SEEDS", "500"))
ID, LOCAL = UUID(int=7), datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
Kind = inspect.Parameter


class Level(enum.IntEnum):
    LOW = 1


class Update(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None
    token: UUID = pydantic.Field(default_factory=uuid4)


class AddressUpdate(Update):
    street: str = ""


class Order(pydantic.BaseModel, frozen=True, extra="forbid"):
    updates: dict[str, list[Update]] = {}
    ids: list[UUID | str] = []
    names: tuple[str | UUID, ...] = ()
    at: datetime | None = None
    anything: Any = None
    hidden: int = pydantic.Field(default=0, exclude=True)


@dataclass
class Price:
    amount: int
    history: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        if self.amount > 1000:
            raise ValueError
        self.history.append(self.amount)
        self.amount *= 100
        self.tax = self.amount // 5


@dataclass
class Address:
    text: str

    def __post_init__(self) -> None:
        self.text = self.text.lower()


class Pair(NamedTuple):
    left: float


def changed(value: Any, **attributes: object) -> Any:
    vars(value).update(attributes)
    return value


#: These must arrive as they are, without a word.
EXACT: dict[Any, list[Any]] = {
    int: [0, 1, -(2**70)],
    float: [1.0, -0.0, 1e300, 5],
    bool: [True, False],
    str: ["", "ü\0", "1", "1.10", str(ID), "2030-01-02", "YQ=="],
    bytes: [b"", b"a"],
    UUID: [ID],
    Decimal: [Decimal("1.10"), Decimal(1)],
    Path: [Path("1")],
    date: [date(2030, 1, 2)],
    datetime: [
        LOCAL,
        LOCAL.replace(tzinfo=None),
        LOCAL.astimezone(timezone.utc),
        LOCAL.astimezone(timezone(timedelta(0), "Z")),
    ],
    timedelta: [timedelta(seconds=1), timedelta(days=-3, microseconds=1)],
    Level: [Level.LOW],
    Literal["1", 1]: ["1", 1],
    Pair: [Pair(1), Pair(1.5)],
    Price: [Price(0), Price(5), Price(500)],
    Address: [Address("A"), changed(Address("a"), text="A")],
    Update: [Update(), Update(name="A"), Update(email=None)],
    Order: [
        Order(),
        Order(ids=[ID, str(ID), ID.hex], names=(ID, str(ID)), at=LOCAL),
        Order(updates={"a/b": [Update(name="A"), AddressUpdate(street="B"), AddressUpdate()]}),
    ],
    Any: [None, {"a": [1, 1.0, "1"]}],
}
#: These may be refused or warned of.
DOUBTFUL: dict[Any, list[Any]] = {
    int: [Level.LOW, True],
    float: [2**70 + 1, float("inf")],
    str: [type("Safe", (str,), {})("a")],
    timedelta: [timedelta(days=10**6, microseconds=1)],
    Address: [changed(Address("a"), further=1)],
    Update: [AddressUpdate()],
    Order: [Order(hidden=1), Order(anything=(1,)), Order(anything=Level.LOW), Order(anything=Update())],
    tuple[float]: [Pair(1.0)],
    Sequence[int]: [range(2), collections.deque([1])],
    dict[str, int]: [collections.Counter("a")],
    dict[UUID | str, int]: [{ID: 1, str(ID): 2}, {str(ID): 2}],
    Any: [(1,), {1: 2}],
}


def shown(value: Any) -> Any:
    """Returns a comparable form of everything that a function could observe about `value`, including its type."""
    if isinstance(value, pydantic.BaseModel) or is_dataclass(value):
        return type(value), shown(sorted(vars(value).items())), getattr(value, "model_fields_set", None)
    if isinstance(value, list | tuple | dict):
        return type(value), list(map(shown, value.items() if isinstance(value, dict) else value))
    return type(value), sorted(map(repr, value)) if isinstance(value, set) else repr(value)


def some_type(pick: random.Random, leaves: dict[Any, list[Any]], depth: int = 3) -> tuple[Any, Callable[[], Any]]:
    """Returns an annotation, and a function that makes its values."""
    if depth == 0 or pick.random() < 0.4:
        leaf = pick.choice(list(leaves))
        return leaf, lambda: pick.choice(leaves[leaf])
    (one, make), (other, make_other) = some_type(pick, leaves, depth - 1), some_type(pick, EXACT, depth - 1)
    key = pick.choice([str, int, UUID, date, Level])
    of: Any = lambda kind, *hints: kind[hints]

    def some() -> list[Any]:
        return [make() for _ in range(pick.randrange(3))]

    match pick.randrange(9):
        case 0:
            return of(list, one), some
        case 1:
            return of(Sequence, one), lambda: pick.choice([list, tuple])(some())
        case 2:
            return of(tuple, one, other), lambda: (make(), make_other())
        case 3:
            return of(dict, key, one), lambda: {pick.choice(EXACT[key]): value for value in some()}
        case 4:
            return of(set, key | float | str), lambda: {pick.choice(EXACT[kind]) for kind in (key, float, str)}
        case 5:
            box = make_dataclass("Box", [("one", one), ("other", other)], frozen=True, slots=False)
            return box, lambda: box(make(), make_other())
    return of(Union, one, other, None), lambda: pick.choice([make(), make_other()] * 2 + [None])


def some_call(pick: random.Random, leaves: dict[Any, list[Any]]) -> tuple[Any, list[Any], dict[str, Any]]:
    """Returns a random function, and arguments for calling it. The function returns the arguments that it, or its
    decorator, received.
    """
    kinds: list[Any] = pick.choices(
        [Kind.POSITIONAL_ONLY, Kind.POSITIONAL_OR_KEYWORD, Kind.KEYWORD_ONLY], [1, 4, 1], k=3
    )
    kinds += [kind for kind in (Kind.VAR_POSITIONAL, Kind.VAR_KEYWORD) if pick.random() < 0.3]
    parameters, hints, args, named, required = [], {}, list[Any](), list[Any](), pick.randrange(4)
    for at, kind in enumerate(sorted(kinds)):
        name, is_next = f"p{at}", len(args) == at
        hints[name], make = some_type(pick, leaves if at == 0 else EXACT)
        has_default = at >= required and kind not in (Kind.VAR_POSITIONAL, Kind.VAR_KEYWORD)
        parameters.append(Kind(name, kind, default="default" if has_default else Kind.empty))
        if has_default and pick.random() < 0.3:
            continue
        if kind is Kind.VAR_KEYWORD:
            named += [("z", make()), (name, make())]
        elif kind in (Kind.POSITIONAL_ONLY, Kind.VAR_POSITIONAL):
            args += [make()] if is_next else []
        elif is_next and kind is not Kind.KEYWORD_ONLY and pick.random() < 0.7:
            args.append(make())
        else:
            named.append((name, make()))
    names: dict[str, Any] = {"__name__": "app"}
    exec(f"def function{inspect.Signature(parameters)}: return locals()", names)  # noqa: S102
    function = names["function"]
    decorated = functools.wraps(function)(lambda *args, **kwargs: (args, kwargs, function(*args, **kwargs)))
    function.__annotations__ = decorated.__annotations__ = hints
    return pick.choice([function, decorated]), args, dict(pick.sample(named, len(named)))


def run(task: wiber.Task[..., Any], message: wiber.Message) -> Any:
    fields = {"topic": message.topic, "id": "a", "offset": 1, "logical_time": 1, "delivery": 1}
    return wiber.Worker(task.queue)(wiber.Job({**fields, "text": message.body.decode(), "headers": message.headers}))


def echo_of(hint: Any) -> wiber.Task[..., Any]:
    def echo(value: object) -> object:
        return value

    echo.__annotations__ = {"value": hint, "return": hint}
    return wiber.Queue("q").task(echo)


@pytest.mark.parametrize("leaves", [EXACT, DOUBTFUL], ids=["exact", "doubtful"])
def test_a_job_gets_what_the_direct_call_gets(leaves: dict[Any, list[Any]], caplog: pytest.LogCaptureFixture) -> None:
    for seed in range(SEEDS):
        warn_once.cache_clear()
        caplog.clear()
        function, args, kwargs = some_call(random.Random(seed), leaves)
        task, direct = wiber.Queue("q").task(function), shown(function(*args, **kwargs))
        try:
            message = task.message(*args, **kwargs)
        except TypeError as error:
            assert leaves is DOUBTFUL or "looks the same" in str(error), seed
            continue
        assert shown(function(*args, **kwargs)) == direct, seed
        if not (leaves is DOUBTFUL and caplog.messages):
            assert (shown(run(task, message)), caplog.messages) == (direct, []), (seed, function.__annotations__)


def test_a_result_arrives_as_it_is(caplog: pytest.LogCaptureFixture) -> None:
    for seed in range(SEEDS):
        warn_once.cache_clear()
        caplog.clear()
        hint, make = some_type(random.Random(seed), EXACT)
        task, value = echo_of(hint), make()
        try:
            kind, body = task._dump_result(value)
        except TypeError as error:
            assert "looks the same" in str(error), seed
            continue
        read = task._load_result(decoded(kind, body.decode(), None), type_with_notes(kind, body.decode(), None))
        assert (shown(read), caplog.messages) == (shown(value), []), (seed, hint)


def unlike_updates(count: int) -> list[Update]:
    """Returns updates that set different fields, so that their notes do not compress well."""
    pick, fields = random.Random(count), ["name", "email"]
    return [Update.model_validate(dict.fromkeys(pick.sample(fields, pick.randint(0, 2)))) for _ in range(count)]


@pytest.mark.parametrize("updates", [[Update(name="A")] * 500, unlike_updates(2000)], ids=["alike", "unlike"])
def test_arguments_steps_signals_and_results_keep_their_values_in_a_cluster(
    updates: list[Update], new_queue: str
) -> None:
    queue = wiber.Queue(new_queue, max_deliveries=1)
    hint: Any = tuple[Price, dict[str, list[Update]], datetime]
    value = Price(5), {"a": updates}, LOCAL
    echo = queue.task(echo_of(hint).function)

    @queue.task
    def flow() -> list[bool]:
        job = wiber.current_job()
        stored = job.step("step", lambda: value, returns=hint), job.wait("go", returns=hint)
        return [shown(of) == shown(value) for of in (*stored, *job.join("join", [echo.message(value)]).results())]

    with wiber.Worker(queue):
        results = [call.enqueue(value).result(PATIENCE) for call in (echo, echo.options(id="own"))]
        assert [shown(of) == shown(value) for of in results] == [True] * 2
        (job := flow.enqueue()).signal("go", value)
        assert job.result(PATIENCE) == [True] * 3


def test_a_made_job_keeps_the_value_of_a_step_for_its_next_run() -> None:
    job = testing.make_job()
    for _ in "12":
        with testing.running(job):
            assert job.step("step", lambda: Price(5), returns=Price) == Price(5)


def test_a_producer_without_notes_can_repeat_an_id(new_queue: str) -> None:
    queue = wiber.Queue(new_queue)
    task, data = queue.task(echo_of(UUID | str).function), {"value": str(ID)}
    job = task.options(id="new").enqueue(str(ID))
    assert [queue.enqueue(data, name=task.name, id=id).duplicate for id in ("new", "old")] == [True, False]
    assert task.options(id="old").enqueue(str(ID)).duplicate
    with wiber.Worker(queue):
        assert job.result(PATIENCE) == str(ID)
    traced, other = task.options(id="a").message(str(ID)).headers, uuid4()
    assert run(task, queue.message({"value": str(other)}, headers=traced)) == other


@pytest.mark.parametrize("parent", ["", f"00-{'a' * 32}-{'b' * 16}-01"])
@pytest.mark.parametrize("count", [1, 30])
def test_a_tracer_neither_logs_nor_forwards_notes(parent: str, count: int, caplog: pytest.LogCaptureFixture) -> None:
    task, value = echo_of(dict[str, datetime]), {f"secret-{uuid4()}": LOCAL for _ in range(count)}
    given = {"traceparent": parent, "tracestate": "a=1"} if parent else {}
    message = task.options(id="a", headers=given).message(value)
    assert repr(run(task, message)) == repr(value)
    assert task.message(value).headers["job-call"][:16] not in str(message.headers)
    # A program can pass the raw headers to its tracer, which can drop a `traceparent` that is too long. So the test
    # allows that loss (`may_drop`) for raw headers. Headers cleaned by `without_own` must lose nothing.
    for headers, may_drop in (message.headers, count > 1), (wiber.forms.tracing.without_own(message.headers), False):
        propagate.inject(forwarded := dict[str, str](), propagate.extract(headers))
        assert forwarded == given or (may_drop and not forwarded)
    assert "wiber" not in "".join(caplog.messages)


def test_no_version_mistakes_a_member_of_a_union(caplog: pytest.LogCaptureFixture) -> None:
    charge, refund, renamed = (make_dataclass(name, [("cents", int)]) for name in ("Charge", "Refund", "Renamed"))
    for hint, value in (charge | refund, refund(5)), (str | bytes, b"a"):
        with pytest.raises(TypeError, match="looks the same"):
            echo_of(hint).message(value)
    message = echo_of(refund | charge).message(refund(5))
    assert [run(echo_of(charge | of), message) for of in (refund, renamed)] == [refund(5), renamed(5)]
    with pytest.raises(wiber.InvalidData, match="must be Charge, not Refund"):
        run(echo_of(charge), message)
    assert not caplog.text
    run(echo_of(refund | charge), echo_of(charge).message(charge(5)))
    assert "fits Refund and Charge" in caplog.text


def test_an_overridden_message_changes_no_call(wiber_enqueued: testing.Captured) -> None:
    class Stamping(wiber.Queue):
        def message(self, data: Any = None, **options: Any) -> wiber.Message:
            return super().message(data | stamp, **options)

    task, stamp = Stamping("q").task(echo_of(UUID | str).function), {"tenant": 1}
    task.enqueue(str(ID))
    stamp.clear()
    task.queue.enqueue_many([task.message(str(ID))])
    assert wiber_enqueued.of(task) == [{"value": str(ID)}] * 2


def test_a_loss_names_its_field(caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    echo_of(Order).message(Order(hidden=1))
    assert "hidden of type int arrives with another value" in caplog.text
    with pytest.raises(TypeError, match="anything of type Decimal arrives as str"):
        echo_of(Order).message(Order(anything=Decimal(1)))


def test_notes_without_room_leave_the_json_as_it_is(caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    task, updates = echo_of(list[Update]), unlike_updates(2000)
    assert "job-call" in task.message([Update()] * 3000).headers and not caplog.text
    assert max(len(task._dump_result(updates[:count])[0]) for count in range(100)) <= 256
    message = task.message(updates)
    assert json.loads(message.body) == {"value": [of.model_dump(mode="json") for of in updates]}
    assert [of.model_fields_set for of in run(task, message)] == [of.model_fields_set for of in updates]
    assert not caplog.text


@pytest.mark.parametrize(
    "updates", [[Update(), Update(name="A")] * 10_000, unlike_updates(20_000)], ids=["even", "mixed"]
)
def test_long_notes_are_small_and_the_same_with_any_zlib(
    updates: list[Update], monkeypatch: pytest.MonkeyPatch
) -> None:
    task = echo_of(list[Update])
    body = task.message(updates).body
    assert len(body) < 1.6 * len(body.rstrip())
    monkeypatch.setattr(zlib, "compress", functools.partial(zlib.compress, level=1))
    assert hash(task.message(updates).body) == hash(body)


@pytest.mark.parametrize("space", ["", "\n", " \t" * 100])
def test_other_white_space_after_the_json_means_nothing(space: str) -> None:
    task = echo_of(UUID | str)
    message = task.message(str(ID))
    message.body += space.encode()
    assert run(task, message) == str(ID)


@dataclass
class Halved:
    amount: int

    def __post_init__(self) -> None:
        self.unit = {4: 1.0, 16: 1}.get(self.amount)
        self.amount //= 2


@pytest.mark.parametrize("count", [1, 20])
def test_compressed_notes_keep_equal_values_of_different_types_apart(count: int) -> None:
    task, values = echo_of(list[Halved]), [Halved(4), Halved(16)] * count
    assert [type(of.unit) for of in run(task, task.message(values))] == [float, int] * count


@pytest.mark.parametrize("count", [3, 40, 2000])
def test_a_decorator_gets_any_number_of_keywords_in_their_order(count: int) -> None:
    def function(last: int, **others: int) -> None: ...

    task = wiber.Queue("q").task(functools.wraps(function)(lambda **kwargs: list(kwargs)))
    keywords = {uuid4().hex: 1 for _ in range(count)} | {"last": 1}
    assert run(task, task.message(**keywords)) == list(keywords)


def test_notes_stay_with_their_call_and_change_no_data(wiber_enqueued: testing.Captured) -> None:
    (task := echo_of(UUID | str)).enqueue(str(ID))
    task.options(headers=task.message(str(ID)).headers).enqueue(ID)
    assert [job.data for job in wiber_enqueued] == [{"value": str(ID)}] * 2 and not wiber_enqueued[0].options
    assert wiber_enqueued.of(task) == [{"value": str(ID)}, {"value": ID}]


@pytest.mark.parametrize(
    ("hint", "sent", "expected", "warning"),
    [
        (Price, {"amount": 5, "history": []}, Price(5), "converted twice"),
        (Address, {"text": "A"}, Address("a"), ""),
        (Update, {"name": None, "email": None, "token": str(ID), "new": 1}, Update(token=ID), "unknown fields"),
    ],
)
def test_a_job_without_notes_runs(
    hint: Any, sent: Any, expected: Any, warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()
    task = echo_of(hint)
    assert run(task, task.queue.message({"value": sent}, name=task.name)) == expected
    assert warning in caplog.text and bool(warning) == bool(caplog.text)


def test_the_data_of_another_version_gets_further_attempts(new_queue: str) -> None:
    queue, attempts = wiber.Queue(new_queue, max_deliveries=2, backoff=[0]), []

    @queue.task(name="old")
    def old(value: Level | Order | list[Pair] | Literal["a"], count: int = 0) -> None:
        wiber.current_job().wait("go", returns=Pair)

    newer = [{"value": value} for value in (2, "b", {"new": 1}, [{"left": 1, "new": 1}], "a")]
    jobs = queue.enqueue_many([{}, {"value": 1, "new": 1}, {"value": 1, "count": None}, *newer], name="old")
    jobs[-1].signal("go", {"left": 1, "new": 1})
    with wiber.Worker(queue, on_dead=lambda job, _: attempts.append(job.attempt)):
        for job in jobs:
            with pytest.raises(wiber.JobFailed, match="does not fit"):
                job.result(PATIENCE)
    assert attempts == [2] * len(jobs)


def test_each_attempt_rounds_as_the_program_does(new_queue: str) -> None:
    queue = wiber.Queue(new_queue)

    @queue.task
    def plain() -> Decimal:
        rounded = Decimal("2.5").quantize(Decimal(1))
        decimal.getcontext().rounding = decimal.ROUND_DOWN
        return rounded

    @queue.task
    async def awaited() -> Decimal:
        return await asyncio.to_thread(plain)

    with decimal.localcontext(decimal.Context(rounding=decimal.ROUND_HALF_UP)), wiber.Worker(queue):
        assert [task.enqueue().result(PATIENCE) for task in (plain, awaited) * 2] == [3] * 4


def test_a_text_that_comes_only_in_base64_is_text() -> None:
    fields = {"topic": "t", "id": "a", "offset": 1, "logical_time": 1, "text": ""}
    for kind, data, value in ("text/plain", "YQA=", "a\0"), ("image/png", "YQA=", b"a\0"), ("", "/w==", b"\xff"):
        record = wiber.Record({**fields, "data": data, "headers": {"content-type": kind}})
        assert (record.data, record.text) == (value, "a\0" if kind else "")

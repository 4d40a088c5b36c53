"""Tests that Python, TypeScript and the `wiber` command agree on tokens and on the names of conversations, and tests
Python's `Chat`. `chat.test.mts` tests the same for TypeScript.
"""

import asyncio
import base64
import hmac
import json
import queue
import random
import string
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest
import wiber
from conftest import Start
from nodes import BINARIES, PATIENCE, SDK, Nodes, wait_for
from wiber import testing
from wiber.forms.chat import message_of

SECRET = "é" * 16
KEY_FILES = json.loads((SDK / "tests/key-files.json").read_text())
MARK = "# wiber: secret\n"
#: Two names and their topic, or `None` if they are refused.
TOPICS = [
    ("bob", "Mary Ann", "dm:Mary%20Ann:bob"),
    ("a:", "a.>", "dm:a.%3E:a%3A"),
    ("*", "%2A", "dm:%252A:%2A"),
    ("\U0001f600", "\ufeff", "dm:\ufeff:\U0001f600"),
    ("a\n\x85\u3000", "a", "dm:a:a%0A%C2%85%E3%80%80"),
    ("b" * 244, "a", "dm:a:" + "b" * 244),
    ("b" * 243, " ", None),
    ("", "a", None),
    ("\x1c", "a", None),
    ("\ud800", "a", None),
]


def in_typescript(function: str, calls: list[list[object]]) -> list[str | None]:
    """Returns the result of each call, or `None` if it throws."""
    call = f"(given) => {{ try {{ return wiber.{function}(...given) }} catch {{ return null }} }}"
    code = f"const wiber = require('wiber'); JSON.stringify({json.dumps(calls)}.map({call}))"
    return list(json.loads(subprocess.check_output(["node", "-p", code], cwd=SDK)))


def test_two_people_have_the_same_topic_in_both_libraries() -> None:
    assert in_typescript("conversation", [[one, other] for one, other, _ in TOPICS]) == [row[2] for row in TOPICS]
    for one, other, topic in TOPICS:
        if topic:
            assert wiber.conversation(one, other) == wiber.conversation(other, one) == topic
        else:
            with pytest.raises(ValueError, match=r"name|surrogate"):
                wiber.conversation(one, other)


def test_all_three_sign_the_same_claims_and_no_claim_replaces_the_user(tmp_path: Path) -> None:
    file, claims, start = tmp_path / "secret", {"sub": "eve", "conversations": False}, int(time.time())
    file.write_text(f"\ufeff# The secrets of our chat, newest last\n{SECRET}\n{'old' * 11}\n")
    command = ["wiber", "token", "zoë", "--ttl=1m", f"--claims={json.dumps(claims)}", f"--app-secret-file={file}"]
    for token in [
        wiber.user_token("zoë", SECRET + "\n", ttl=60, claims=claims),
        *in_typescript("userToken", [["zoë", SECRET + "\n", {"ttlMs": 60_000, "claims": claims}]]),
        subprocess.check_output(command, text=True).strip(),
    ]:
        assert token
        header, payload, signature = (base64.urlsafe_b64decode(part + "==") for part in token.split("."))
        assert signature == hmac.digest(SECRET.encode(), token.rpartition(".")[0].encode(), "sha256")
        assert json.loads(header)["alg"] == "HS256"
        issued = json.loads(payload)["iat"]
        assert start <= issued <= time.time()
        assert json.loads(payload) == {"sub": "zoë", "conversations": False, "iat": issued, "exp": issued + 60}


def test_a_token_that_no_gateway_would_take_is_not_signed() -> None:
    wrong = [("", SECRET, 1), ("ada", "short", 1), ("ada", f"short\n{SECRET}", 1), ("ada", SECRET, 0)]
    assert not any(in_typescript("userToken", [[user, secret, {"ttlMs": ttl}] for user, secret, ttl in wrong]))
    for user, secret, ttl in wrong:
        with pytest.raises(ValueError, match=r"name|secret|ttl"):
            wiber.user_token(user, secret, ttl=ttl)


def test_a_token_names_only_known_calls() -> None:
    def calls_in(token: str | None) -> object:
        return json.loads(base64.urlsafe_b64decode(f"{token}".split(".")[1] + "=="))["calls"]

    given: list[Any] = [["leave", "delete"], ["kick"], "leave"]
    signed, *refused = in_typescript("userToken", [["ada", SECRET, {"calls": calls}] for calls in given])
    assert calls_in(signed) == calls_in(wiber.user_token("ada", SECRET, calls=given[0])) == given[0]
    assert refused == [None, None]
    for calls in given[1:]:
        with pytest.raises(ValueError, match="calls is a list with some of participants"):
            wiber.user_token("ada", SECRET, calls=calls)


def sign_in_both(files: list[bytes]) -> list[tuple[str, str]]:
    """Returns the token or the error of Python and of TypeScript for each file."""

    def sign(file: bytes) -> str:
        try:
            return wiber.user_token("ada", file)
        except ValueError as error:
            return str(error)

    code = """JSON.stringify(JSON.parse(fs.readFileSync(0)).map((hex) => {
      try { return require("wiber").userToken("ada", Buffer.from(hex, "hex")) } catch (error) { return error.message }
    }))"""
    given = json.dumps([file.hex() for file in files])
    answers = json.loads(subprocess.check_output(["node", "-p", code], cwd=SDK, input=given, text=True))
    return list(zip(map(sign, files), answers, strict=True))


def is_signed(token: str, key: bytes) -> bool:
    signed, _, signature = token.encode().rpartition(b".")
    return signature + b"=" == base64.urlsafe_b64encode(hmac.digest(key, signed, "sha256"))


def test_both_libraries_sign_with_the_first_secret_of_a_key_file() -> None:
    lines = [*KEY_FILES["secrets"], *(line for lines in KEY_FILES["doubtful"].values() for line in lines)]
    rows: list[dict[str, Any]] = [{"text": start + line, "secrets": [line]} for line in lines for start in ("", MARK)]
    rows += [row for row in KEY_FILES["files"] if row.get("secrets") and "without a BOM" not in row["name"]]
    files = [row["text"].encode(row.get("encoding", "utf-8")) for row in rows]
    for row, tokens in zip(rows, sign_in_both(files), strict=True):
        assert all(is_signed(token, row["secrets"][0].encode()) for token in tokens), (row, tokens)


def test_no_public_key_signs_and_no_error_quotes_it() -> None:
    no_keys = ("https://", "issuer=", "eyJhbGci")
    keys = [line for line in KEY_FILES["public"] if not line.startswith(no_keys)]
    body = "MCowBQYDK2VwAyEAJobsMflAZIydzsbMpUAVdXupnAIBqz4y+hiqc0Str9s="
    begin = "-----BEGIN PUBLIC KEY-----"
    block = f"{begin}\n{body}\n-----END PUBLIC KEY-----\n"
    texts = [*keys, *(MARK + key for key in keys), block, f"{begin}\n{body}\n{block}", f"{begin}\n{body}\n{SECRET}"]
    files = [text.encode(encoding) for text in texts for encoding in ("utf-8", "utf-16", "utf-16-le", "utf-16-be")]
    for file, (python, typescript) in zip(files, sign_in_both(files), strict=True):
        assert python == typescript, file
        assert python.startswith(("found no secret", "the first secret is")), file
        assert not any(key in python for key in keys)


def test_random_secrets_sign() -> None:
    source = random.Random(1)
    letters = string.ascii_letters + string.digits
    django = string.ascii_lowercase + string.digits + "!@$%^&*(-_=+)"
    for alphabet in "0123456789abcdef", letters + "+/", letters + "-_", django:
        for _ in range(1_000):
            wiber.user_token("ada", "".join(source.choices(alphabet, k=50)))


def started(node: Nodes) -> wiber.Chat:
    node.start()
    node.await_ready()
    return wiber.Chat(client=wiber.Client(node.addresses, timeout=PATIENCE))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Nodes]:
    """One node that is not started yet."""
    node = Nodes(tmp_path, 1)
    yield node
    node.end()


@pytest.fixture
def chat(node: Nodes) -> wiber.Chat:
    return started(node)


def code_of(call: Callable[[], object]) -> str:
    with pytest.raises(wiber.Refused) as refused:
        call()
    return refused.value.code


def test_a_message_returns_with_its_sender_and_its_type(chat: wiber.Chat, node: Nodes) -> None:
    topic = wiber.conversation("Ada L", "100%")
    values = ["hi", "42", '{"a":1}', "Ada L: two\nlines ü ", "--quiet", {"a": [1, None]}, 42, None]
    assert [chat.send(topic, "Ada L", value).offset for value in values] == list(range(1, 9))
    with wiber.Client(node.addresses) as client:
        client.publish(topic, "7", headers={"sender": "system"})
        for published in "100%: typed", "eve: forged", "[1]", b"\xff":
            client.publish(topic, published)
    others = [("system", "7"), ("100%", "typed"), (None, "eve: forged"), (None, [1]), (None, b"\xff")]
    messages = chat.history(topic)
    assert [(of.sender, of.data) for of in messages] == [*(("Ada L", value) for value in values), *others]
    assert chat.history(topic, before=4, limit=2) == messages[1:3]
    assert chat.history(topic, before=1) == []
    assert abs(messages[0].time - datetime.now(timezone.utc)) < timedelta(seconds=PATIENCE)


def test_a_list_has_conversations_and_rooms_with_their_markers(chat: wiber.Chat) -> None:
    topic = wiber.conversation("ada", "bob")
    chat.send(topic, "ada", "one")
    chat.send(topic, "ada", "two")
    for is_repeat in False, True:
        assert chat.send(topic, "bob", "late", id="m", seen=1) == wiber.Sent("m", 3, is_repeat)
    chat.add_participant("team", "bob")
    chat.send("team", "bob", "hello")
    assert chat.send(topic, "ada", {"like": 3}, seen=2, quiet=True).offset == 4
    assert [of.quiet for of in chat.history(topic)] == [False, False, False, True]

    first = chat.conversations("bob", limit=1)
    second = chat.conversations("bob", after=first.next_after)
    [room], [direct] = first.items, second.items
    assert room == wiber.Conversation(
        "team", True, None, 1, ["sub", "pub", "hst", "prs"], False, 1, 1, None, 0, room.last
    )
    assert direct == wiber.Conversation(topic, False, "ada", None, None, False, 4, 1, 2, 1, direct.last)
    assert direct.last and (direct.last.offset, direct.last.sender, direct.last.text) == (3, "bob", "late")
    assert abs(direct.last.time - datetime.now(timezone.utc)) < timedelta(seconds=PATIENCE)
    assert second.next_after is None
    assert [chat.conversation(of, "bob") for of in ("team", topic, "dm:bob:eve")] == [room, direct, None]
    assert chat.conversation("team", "ada") is None
    # The marker also moves over bob's own message at offset 3.
    assert [chat.mark_read(topic, "bob", 2), chat.mark_read(topic, "bob"), chat.mark_read("team", "bob")] == [3, 4, 1]
    with pytest.raises(wiber.UnknownSeen):
        chat.send(topic, "bob", "early", seen=99)
    with pytest.raises(wiber.Conflict):
        chat.send(topic, "bob", "other", id="m")


def test_only_a_participant_with_the_right_writes_in_a_room(chat: wiber.Chat) -> None:
    ada = chat.add_participant("team", "Ada L")
    assert ada == wiber.Participant("Ada L", ["sub", "pub", "hst", "prs"], "since_joining", 0, 0)
    chat.send("team", "Ada L", "hello")
    bob = chat.add_participant("team", "bob", allow=["sub", "hst"], history="all")
    assert bob == wiber.Participant("bob", ["sub", "hst"], "all", 1, 1)
    assert chat.add_participant("vault", "bob", allow=[]).allow == []
    first = chat.participants("team", limit=1)
    assert ([of.user for of in first.items], first.count) == (["Ada L"], 2)
    assert chat.participants("team", after=first.next_after) == wiber.ParticipantPage([bob], None, 2)
    assert chat.rooms(limit=1) == wiber.Page([wiber.Room("team", 2, 1)], "team")
    assert chat.rooms(after="team") == wiber.Page([wiber.Room("vault", 1, 0)], None)
    assert [chat.remove_participant("team", "Ada L") for _ in range(2)] == [True, False]
    for person in "Ada L", "bob":
        with pytest.raises(wiber.NotPermitted):
            chat.send("team", person, "let me in")
    assert code_of(lambda: chat.participants("nowhere")) == "not_a_room"

    for _ in range(2):
        chat.delete_room("team")
    assert (chat.messages("team").messages, chat.conversation("team", "bob")) == ([], None)
    assert code_of(lambda: chat.delete_room("nowhere")) == "not_a_room"


def test_a_blocked_person_cannot_write(chat: wiber.Chat) -> None:
    async def talk(topic: str) -> None:
        await chat.asend(topic, "eve", "hi")
        assert [await chat.ablock("Ada L", "eve") for _ in range(2)] == [True, False]
        with pytest.raises(wiber.NotPermitted):
            await chat.asend(topic, "eve", "hi again")
        assert [of.blocked for of in (await chat.aconversations("Ada L")).items] == [True]
        assert [await chat.aunblock("Ada L", "eve") for _ in range(2)] == [True, False]
        assert (await chat.asend(topic, "eve", "sorry")).offset == 2

    asyncio.run(talk(wiber.conversation("Ada L", "eve")))


def test_a_deleted_message_leaves_only_a_notice(chat: wiber.Chat) -> None:
    topic = wiber.conversation("ada", "bob")
    for text in "one", "two", "three":
        chat.send(topic, "ada", text)
    assert [chat.delete_message(topic, offset) for offset in (1, 3, 3)] == [True, True, False]
    messages = chat.history(topic)
    seen = [(of.offset, of.sender, of.quiet, of.deletes) for of in messages]
    assert seen == [(2, "ada", False, None), (4, None, True, 1), (5, None, True, 3)]
    assert [chat.message(topic, offset) for offset in (1, 2, 3, 99)] == [None, messages[0], None, None]
    assert code_of(lambda: chat.delete_message(topic, 99)) == "no_such_message"


def test_erasing_a_user_spares_the_rooms_and_other_people(chat: wiber.Chat, node: Nodes) -> None:
    async def write_to_more_than_a_page() -> None:
        await asyncio.gather(*(chat.asend(wiber.conversation("eve", f"u{at}"), "eve", "hi") for at in range(201)))

    asyncio.run(write_to_more_than_a_page())
    for person in "ada", "bob", "eve":
        chat.add_participant("team", person)
        chat.send("team", person, "hello")
    chat.block("ada", "eve")
    chat.remove_user("eve")
    now, [removal] = time.time(), json.loads(node.ask("REMOVED eve")[0].split(" ", 2)[2])
    assert 0 < removal["at_ms"] <= int(now) * 1000

    assert chat.erase_user("eve", rooms=True) == wiber.Erased(conversations=201, rooms=1, blocks=1, messages=1)
    assert chat.erase_user("bob") == wiber.Erased(conversations=0, rooms=1, blocks=0, messages=0)
    assert chat.conversations("eve").items == []
    assert [of.sender for of in chat.history("team") if not of.deletes] == ["ada", "bob"]

    for other in "kept", "lost":
        chat.send(wiber.conversation("ada", other), "ada", "hi")
    node.ask("TOPIC dm:ada:kept --set --deny-delete yes")
    with pytest.raises(wiber.Refused, match="delete_denied: dm:ada:kept"):
        chat.erase_user("ada")
    assert [of.topic for of in chat.conversations("ada").items] == ["dm:ada:kept"]


def test_a_wrong_argument_is_refused_before_it_becomes_a_command(chat: wiber.Chat) -> None:
    wrong: Any = "1\nPING"
    calls: list[Callable[[], object]] = [
        lambda: chat.send("team", "", "hi"),
        lambda: chat.send("team.>", "ada", "hi"),
        lambda: chat.send("team", "ada", b"bytes"),
        lambda: chat.send("team", "ada", "hi", id=wrong),
        lambda: chat.send("team", "ada", "hi", seen=wrong),
        lambda: chat.mark_read("team", "ada", -1),
        lambda: chat.conversations("ada", after=wrong),
        lambda: chat.add_participant("team", "ada", allow=[wrong]),
        lambda: chat.add_participant("team", "ada", history=wrong),
        lambda: chat.send("team", "ada", "hi", quiet=wrong),
        lambda: chat.erase_user("ada", rooms=wrong),
    ]
    for call in calls:
        with pytest.raises((TypeError, ValueError)):
            call()


def test_a_job_of_the_app_queue_calls_the_task_message(chat: wiber.Chat, node: Nodes, start: Start) -> None:
    (node.folder / "secret").write_text(SECRET)
    flags = "--bind 127.0.0.1 --port 0 --app-port 0 --app-secret-file secret --app-queue heard"
    gateway = start(str(BINARIES / "wiber-gateway"), f"--config={node.config}", *flags.split())
    address = urlsplit(gateway.await_line("Wiber for users:")).netloc
    # The gateway is healthy only after the queue has its position. Earlier messages get no job.
    wait_for("a healthy gateway", lambda: urlopen(f"http://{address}/healthz").status == 200)
    client, heard = wiber.Client(node.addresses), queue.SimpleQueue[tuple[object, ...]]()
    jobs = wiber.Queue("heard", client=client)

    @jobs.task(name="message")
    def hear(channel: str, offset: int, user: str | None) -> None:
        found = chat.message(channel, offset)
        heard.put((channel, user, found and found.data))

    with wiber.Worker(jobs):
        chat.send("dm:ada:bob", "ada", "hi")
        assert heard.get(timeout=PATIENCE) == ("dm:ada:bob", "ada", "hi")
        client.publish("dm:ada:bob", "from nobody")
        assert heard.get(timeout=PATIENCE) == ("dm:ada:bob", None, "from nobody")


#: Each program sends numbers from 0 up, many at a time, until the file `stop` exists. Then it prints their offsets.
PYTHON_SENDER = """
import asyncio, json, os, wiber
async def main(chat, offsets):
    while not os.path.exists("stop"):
        numbers = range(len(offsets), len(offsets) + 20)
        offsets += [of.offset for of in await asyncio.gather(*(chat.asend("team", "py", at) for at in numbers))]
        print("round", flush=True)
    print("offsets", json.dumps(offsets))
asyncio.run(main(wiber.Chat(client=wiber.Client(timeout=60)), []))
"""
TYPESCRIPT_SENDER = """
const { Chat, Client } = require(process.env.LIBRARY);
(async (chat, offsets) => {
  while (!fs.existsSync("stop")) {
    const sends = Array.from({ length: 20 }, (_, at) => chat.send("team", "ts", offsets.length + at));
    offsets.push(...(await Promise.all(sends)).map((of) => of.offset));
    console.log("round");
  }
  console.log("offsets", JSON.stringify(offsets));
})(new Chat({ client: new Client({ timeoutMs: 60_000 }) }), []);
"""


def test_both_libraries_store_each_send_once_through_killed_nodes(nodes: Nodes, start: Start) -> None:
    chat = started(nodes)
    for person in "py", "ts":
        chat.add_participant("team", person)
    senders = {
        "py": start(sys.executable, "-c", PYTHON_SENDER, WIBER_ADDR=nodes.addresses),
        "ts": start("node", "-e", TYPESCRIPT_SENDER, WIBER_ADDR=nodes.addresses, LIBRARY=str(SDK / "typescript")),
    }

    def await_progress() -> None:
        rounds = {sender: len(sender.said("round")) for sender in senders.values()}
        wait_for("further sends", lambda: all(len(of.said("round")) > count + 1 for of, count in rounds.items()))

    for at in range(3):
        await_progress()
        nodes.kill(at)
        await_progress()
        nodes.start(at)
    (nodes.folder / "stop").touch()
    answered = {
        offset: (person, number)
        for person, sender in senders.items()
        for number, offset in enumerate(json.loads(sender.await_line("offsets")))
    }
    stored, before = dict[int, tuple[str | None, int]](), None
    while page := chat.history("team", before=before, limit=1_000):
        stored.update((of.offset, (of.sender, of.data)) for of in page)
        before = page[0].offset
    assert stored == answered


@pytest.mark.parametrize(("id", "deletes"), [("m-1", None), ("deleted:" + "5a" * 16, 1)])
def test_the_header_of_a_notice_alone_deletes_nothing(id: str, deletes: int | None) -> None:
    record = testing.make_job("ada: hello", queue="dm:ada:bob", id=id, headers={"wiber-deleted": "1"})
    assert message_of(record).deletes == deletes

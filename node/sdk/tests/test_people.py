"""Tests that Python, TypeScript and the `wiber` command agree on tokens and on the names of conversations."""

import base64
import hmac
import json
import random
import string
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
import wiber
from nodes import SDK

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
    wrong = [("", SECRET, 1), ("ada", "short", 1), ("ada", f"{SECRET}\nshort", 1), ("ada", SECRET, 0)]
    wrong.append(("ada", f"{SECRET}\n{SECRET}", 1))
    assert not any(in_typescript("userToken", [[user, secret, {"ttlMs": ttl}] for user, secret, ttl in wrong]))
    for user, secret, ttl in wrong:
        with pytest.raises(ValueError, match=r"name|secret|ttl"):
            wiber.user_token(user, secret, ttl=ttl)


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


def test_both_libraries_read_a_key_file_as_the_gateway_does() -> None:
    rows: list[dict[str, Any]] = [{"text": f"#\n{line}", "secrets": [line]} for line in KEY_FILES["secrets"]]
    rows += KEY_FILES["files"]
    for line in KEY_FILES["public"]:
        rows += [{"text": line, "error": "line 1 is public"}, {"text": MARK + line, "error": "line 2 is public"}]
    for reason, lines in KEY_FILES["doubtful"].items():
        for line in lines:
            rows += [{"text": f"#\n{line}", "error": f"line 2 {reason}"}, {"text": MARK + line, "secrets": [line]}]
    files = [row["text"].encode(row.get("encoding", "utf-8")) for row in rows]
    for row, (python, typescript) in zip(rows, sign_in_both(files), strict=True):
        if row.get("secrets"):
            assert all(is_signed(token, row["secrets"][0].encode()) for token in (python, typescript)), (row, python)
        else:
            assert python == typescript, row
            assert python.replace(" of the secret", "").startswith(row.get("error", "found no secret")), row
            assert not any(line in python for line in row["text"].splitlines() if len(line) > 20)


def test_a_plain_secret_signs_as_it_is() -> None:
    lines = [*KEY_FILES["secrets"], *(line for lines in KEY_FILES["doubtful"].values() for line in lines)]
    keys = [line.encode() for line in lines] + [start + bytes(range(99, 163)) for start in (b"\xff\xfe", b"# ", b"a\r")]
    for key, (python, typescript) in zip(keys, sign_in_both(keys), strict=True):
        assert is_signed(python, key), key
        assert is_signed(typescript, key.decode(errors="replace").encode()), key


def test_random_secrets_need_no_mark() -> None:
    source, letters = random.Random(1), string.ascii_letters + string.digits
    django = string.ascii_lowercase + string.digits + "!@#$%^&*(-_=+)"
    for alphabet in "0123456789abcdef", letters + "+/", letters + "-_", django:
        wiber.user_token("ada", "\n".join("".join(source.choices(alphabet, k=50)) for _ in range(1_000)))

"""Tests that Python, TypeScript and the `wiber` command agree on tokens and on the names of conversations."""

import base64
import hmac
import json
import subprocess
import time
from pathlib import Path

import pytest
import wiber
from nodes import SDK

SECRET = "é" * 16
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
    file.write_text(f"{SECRET}\n{'old' * 11}\n")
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
    wrong = [("", SECRET, 1), ("ada", "short", 1), ("ada", f"{SECRET}\n{SECRET}", 1), ("ada", SECRET, 0)]
    assert not any(in_typescript("userToken", [[user, secret, {"ttlMs": ttl}] for user, secret, ttl in wrong]))
    for user, secret, ttl in wrong:
        with pytest.raises(ValueError, match=r"name|secret|ttl"):
            wiber.user_token(user, secret, ttl=ttl)

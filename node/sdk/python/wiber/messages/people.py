"""Helpers for an application's backend: signs user tokens, and builds the topic names of conversations."""

import base64
import hmac
import json
import math
import re
import time
from collections.abc import Collection, Mapping
from typing import Literal, get_args
from urllib.parse import quote

from ..forms.errors import Seconds, seconds
from ..forms.key_file import signing_key

_MAX_NAME_BYTES = 244
_MAX_TOPIC_BYTES = 249
#: The control characters that are not white space.
_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1f\x7f-\x84\x86-\x9f]")
#: The calls of the users' port that a token must name.
UserCall = Literal["participants", "leave", "block", "unblock", "delete", "edit", "react", "set", "blocks", "report"]


def user_token(
    user: str,
    secret: str | bytes,
    *,
    ttl: Seconds = 3600,
    calls: Collection[UserCall] | None = None,
    claims: Mapping[str, object] | None = None,
) -> str:
    """Signs and returns a token that lets `user` connect to a gateway's `--app-port`.

    `secret` is a secret, or the content of the gateway's `--app-secret-file`, whose first secret signs. `calls` lets
    the user make these further calls; by default none. `claims` adds further claims, such as `caps` or `info`.
    """
    check_person(user)
    key = signing_key(secret)
    if not 0 < seconds(ttl) < math.inf:
        raise ValueError("ttl must be positive and finite")
    now = int(time.time())
    payload = {"iat": now, "exp": now + math.ceil(seconds(ttl)), **(claims or {}), "sub": user}
    if calls is not None:
        payload["calls"] = checked_names(calls, get_args(UserCall), "calls")
    parts = ({"alg": "HS256", "typ": "JWT"}, payload)
    signed = ".".join(_base64(json.dumps(part, separators=(",", ":"), allow_nan=False).encode()) for part in parts)
    return f"{signed}.{_base64(hmac.digest(key, signed.encode(), 'sha256'))}"


def conversation(one: str, other: str) -> str:
    """Returns the topic of two people's conversation, such as `dm:ada:bob`. The order of the two names does not
    matter.
    """
    names = sorted([check_person(one), check_person(other)])
    topic = ":".join(["dm", *(re.sub(r"[%:*>\s]", lambda found: quote(found[0]), name) for name in names)])
    if len(topic.encode()) > _MAX_TOPIC_BYTES:
        raise ValueError("the two names have at most 245 bytes together; each escaped byte counts as three")
    return topic


def check_person(name: object) -> str:
    if not isinstance(name, str):
        raise TypeError(f"a person's name is a string, not {type(name).__name__}; convert it with str()")
    if not 0 < len(name.encode()) <= _MAX_NAME_BYTES or _CONTROL.search(name):
        raise ValueError("a person's name has 1 to 244 bytes and no control characters")
    return name


def checked_names(names: Collection[str], known: Collection[str], what: str) -> list[str]:
    listed = list(names)
    if isinstance(names, str) or not all(name in known for name in listed):
        raise ValueError(f"{what} is a list with some of {', '.join(known)}, not {names!r}")
    return listed


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

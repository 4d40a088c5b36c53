"""The CA and the login of a client. Both are reloaded from their files, so that a rotation needs no restart."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from pathlib import Path

from ..forms.errors import Denied
from ..forms.key_file import decode_text
from ..forms.message import word
from ..forms.notices import warn_once
from .connection import Connection
from .login import Secret


class Access:
    def __init__(
        self,
        tls: bool | str | os.PathLike[str] | ssl.SSLContext | None = None,
        user: str = "",
        password: str | None = None,
    ) -> None:
        self.user, self._login, self._ca = user, b"", ""
        self._tls: ssl.SSLContext | None = None
        self._ca_file: Path | None = None
        self._password_file: Path | None = None
        if isinstance(tls, ssl.SSLContext):
            self._tls = tls
        elif tls is True:
            self._tls = ssl.create_default_context()
        elif tls:
            self._ca_file = Path(tls).absolute()
            self._ca = _read(self._ca_file)
            self._tls = ssl.create_default_context(cadata=self._ca)
        if user and not password and (file := os.environ.get("WIBER_PASSWORD_FILE")):
            self._password_file = Path(file).absolute()
            self._set_password(_read(self._password_file))
        elif user:
            self._set_password(password or os.environ.get("WIBER_PASSWORD", ""))

    async def open(self, address: str) -> Connection:
        """Reloads the CA and connects. Keeps using the loaded password until a node refuses it."""
        _read_again(self._ca_file, self._set_ca)
        login = self._login
        try:
            return await Connection.open(address, self._tls, login)
        except Denied:
            _read_again(self._password_file, self._set_password)
            if self._login == login:
                raise
        return await Connection.open(address, self._tls, self._login)

    def _set_ca(self, text: str) -> None:
        if text != self._ca:
            self._tls, self._ca = ssl.create_default_context(cadata=text), text

    def _set_password(self, password: str) -> None:
        user, password = self.user, password.strip()
        if not password or "\n" in password or ":" in user:
            raise ValueError(f"the user {user.partition(':')[0]} needs a password of one line, apart from its name")
        self._login = Secret(f"AUTH {word(user, 'a user')} {password}\n".encode(errors="replace"))


def _read(file: Path) -> str:
    return decode_text(file.read_bytes()).replace("\r\n", "\n").replace("\r", "\n")


def _read_again(file: Path | None, use: Callable[[str], None]) -> None:
    try:
        # Reload only a regular file, because a pipe can be read only once. Ignore an empty file: another process might
        # be rewriting it, and an empty CA would select the system's CAs.
        if file and file.is_file() and (text := _read(file)):
            use(text)
    except (OSError, ValueError, TypeError) as error:
        warn_once(f"{file} cannot be used, so its earlier content stays: {error}")

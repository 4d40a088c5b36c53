"""Logs a persistent problem at most once a minute."""

import logging

from ...connections import threads

log = logging.getLogger("wiber")
_QUIET_SECONDS = 60


class Reports:
    def __init__(self) -> None:
        self._quiet_until: dict[str, float] = {}

    def say(self, subject: str, text: str, level: int = logging.WARNING) -> None:
        now = threads.now()
        quiet_until = {other: until for other, until in self._quiet_until.items() if until > now}
        if subject not in quiet_until:
            self._quiet_until = {**quiet_until, subject: now + _QUIET_SECONDS}
            log.log(level, "%s", text)

"""Replays scripts to tell real differences from those caused by a busy machine. Also shrinks a script to a small
example.
"""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, replace

from differences import Difference
from play import Player, Ports, Result
from script import Script

# The slowdown factors for replays. A difference counts only if it appears in every replay. Some factors are repeated,
# to filter out differences caused by a race inside nats-server.
REPLAY_SLOWNESS = (1, 2, 2, 2, 4, 8)


@dataclass(frozen=True)
class Example:
    """A script that reproduces a difference between the servers. The difference appears in its last call."""

    script: Script
    difference: Difference


async def play_all(scripts: list[Script], ports: Ports, jobs: int, slowness: int = 1) -> list[Result]:
    slots = asyncio.Semaphore(jobs)

    async def play(script: Script) -> Result:
        async with slots:
            return await Player(script, ports, slowness).play()

    return await asyncio.gather(*map(play, scripts))


def by_kind(results: list[Result]) -> dict[str, list[Example]]:
    """Groups the differences by kind. Within each group, the shortest example comes first."""
    groups = defaultdict(list)
    for result in results:
        for calls, difference in result.differences:
            groups[difference.kind].append(
                Example(replace(result.script, calls=result.script.calls[:calls]), difference)
            )
    return {kind: sorted(groups[kind], key=lambda example: len(example.script.calls)) for kind in sorted(groups)}


async def lasts(script: Script, ports: Ports) -> bool:
    """Returns whether the servers differ in every replay of the script. The script is replayed on its own, once for
    each factor in `REPLAY_SLOWNESS`.
    """
    for slowness in REPLAY_SLOWNESS:
        if not (await Player(script, ports, slowness).play()).differences:
            return False
    return True


async def shrink(example: Example, ports: Ports, jobs: int) -> Result:
    """Shortens the example's script by removing every call that is not needed to reproduce the difference."""

    def without(script: Script, index: int) -> Script:
        return replace(script, calls=script.calls[:index] + script.calls[index + 1 :])

    def differs(result: Result) -> bool:
        return example.difference.kind in by_kind([result])

    script = example.script
    trials = await play_all([without(script, index) for index in range(len(script.calls) - 1)], ports, jobs)
    for index, trial in reversed(list(enumerate(trials))):
        if differs(trial) and differs(await Player(without(script, index), ports, 1).play()):
            script = without(script, index)
    return await Player(script, ports, 2).play()

"""Generates cron expressions, and prints the runs that the independent library cronsim finds for them.

Each line has an expression, a zone, a start and the following runs, with tabs between them. Most lines start shortly before the
clocks change. The argument is the number of lines.
"""

import random
import sys
from collections.abc import Sequence
from datetime import datetime
from itertools import islice
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError  # type: ignore[import-not-found]  # The type checker has another environment.

# These zones cover different kinds of clock change. In order: at 01:00 UTC, at 02:00, at midnight, in the southern
# hemisphere, by half an hour, and no change at all.
ZONES = "Europe/Berlin Europe/London America/New_York America/Havana America/Santiago Australia/Sydney Australia/Lord_Howe Asia/Kolkata UTC"
MONTHS, DAYS = ["jan", "FEB", "mar", "Apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"], ["sun", "MON", "tue", "wed", "Thu", "fri", "sat"]
YEAR_2024 = 1_704_067_200
dice = random.Random(1)


def field(first: int, last: int, star: float, names: Sequence[str] = (), likely: tuple[int, int] | None = None) -> str:
    def item() -> str:
        low = dice.randint(*likely) if likely and dice.random() < 0.7 else dice.randint(first, last)
        high, step = dice.randint(low, last), dice.randint(1, last // 2)
        word = dict(enumerate(names, first)) if dice.random() < 0.3 else {}
        one, other = word.get(low, str(low)), word.get(high, str(high))
        return dice.choice([one] * 4 + [f"{one}-{other}", f"{one}-{other}/{step}", f"{one}/{step}", f"*/{step}"])

    return "*" if dice.random() < star else ",".join(item() for _ in range(dice.choice([1, 1, 1, 2, 3])))


def changes(zone: ZoneInfo) -> list[int]:
    hours = range(YEAR_2024, YEAR_2024 + 366 * 86_400, 3_600)
    offsets = [datetime.fromtimestamp(hour, zone).utcoffset() for hour in hours]
    return [hour for hour, old, new in zip(hours[1:], offsets, offsets[1:]) if old != new]


zones = [(ZoneInfo(name), changes(ZoneInfo(name))) for name in ZONES.split()]
for _ in range(int(sys.argv[1])):
    zone, jumps = dice.choice(zones)
    minute, hour = field(0, 59, 0.1), field(0, 23, 0.2, likely=(0, 3))
    date, day = field(1, 31, 0.75), field(0, 7, 0.75, DAYS)
    if dice.random() < 0.05:
        date = dice.choice(["L", "LW", "15,L"])
    elif dice.random() < 0.05:
        day = f"{dice.randint(0, 7)}{dice.choice(['L', '#1', '#3', '#5'])}"
    five = " ".join([minute, hour, date, field(1, 12, 0.8, MONTHS), day])
    ours = theirs = dice.choice([five, five, f"{field(0, 59, 0.05)} {five}"])
    is_fixed = "*" not in (minute[0], hour[0])
    if ours != five and jumps and is_fixed:
        # Pass five fields to cronsim. With six fields, it does not follow Debian's rule for daylight saving changes.
        ours, theirs = f"0 {five}", five
    if zone.key == "Australia/Lord_Howe" and not is_fixed:
        # Skip this case: cronsim misses matches when the clocks change by half an hour.
        continue
    start = YEAR_2024 + dice.randrange(366 * 86_400)
    if jumps and dice.random() < 0.8:
        start = dice.choice(jumps) + dice.randrange(-dice.choice([600, 7_200, 90_000]), 3_600)
    try:
        found = list(islice(CronSim(theirs, datetime.fromtimestamp(start, zone)), 12))
        if any(time.hour != datetime.fromtimestamp(time.timestamp(), zone).hour for time in found):
            # Skip this case, because cronsim returned a time that does not exist. If the minute or the hour is `*`, it
            # can return a midnight that is skipped when the clocks go forward.
            continue
        # Drop the runs that are not after the start. cronsim returns some if the start is in an hour that occurs twice
        # because the clocks go back. Also drop the runs after 2025, because zones may change their rules.
        runs = [str(run) for run in (int(time.timestamp()) for time in found) if start < run < YEAR_2024 + 2 * 365 * 86_400]
    except CronSimError:
        runs = ["never"]
    print(ours, zone.key, start, *runs, sep="\t")

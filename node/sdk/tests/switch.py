"""The program of `test_switch.py`. `switch.mts` is the same in TypeScript."""

import logging
import sys

import wiber

logging.basicConfig(stream=sys.stdout, format="%(message)s")
queue = wiber.Queue("q", max_deliveries=1)
if sys.argv[1] == "work":
    wiber.run(wiber.Worker(queue, lambda job: job.enqueue(wiber.Queue("next"), unique="u"), cron="@yearly"))
else:
    job = queue.enqueue(id="a")
    print("ready", flush=True)
    next(iter(queue.client.subscribe("go", start=1)))
    print("cancelled", str(job.cancel()).lower())

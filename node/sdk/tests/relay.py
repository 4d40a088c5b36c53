"""Runs an outbox relay for a PostgreSQL database until the process is killed, and prints the relay's log. Usage:
`relay.py URL KEEP_SECONDS`.
"""

import logging
import sys

import psycopg
from wiber.outbox import Relay

logging.basicConfig(stream=sys.stdout, format="%(message)s", level=logging.INFO)
with Relay(lambda: psycopg.connect(sys.argv[1]), keep=float(sys.argv[2])) as relay:
    print("started", flush=True)
    relay.wait()

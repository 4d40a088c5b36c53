"""Generates sequences of calls that test the protocol, streams and consumers. Each theme mixes calls that affect
each other.
"""

import json

import values
from moves import Moves
from script import HOUR_NS, Fields, Line, Wait, ticks

# Timers expire after whole ticks, and no call may come close to an expiry. A sequence waits at most twice, so its calls
# happen at 0, 1.25 or 2.5 ticks.
WAIT = Wait(1.25)


def start(m: Moves, **config: object) -> None:
    """Creates the stream with a few messages."""
    for advisory in ("MAX_DELIVERIES", "MSG_TERMINATED"):
        for name in "cd":
            m.script.subscribe(f"$JS.EVENT.ADVISORY.CONSUMER.{advisory}.S@@.{name}")
    m.create_stream(**config)
    m.mix(m.random.randint(2, 5), {m.publish: 1})


def protocol(m: Moves) -> None:
    m.oddness, m.script.stream = 0.7, None
    options = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True}
    verb = m.random.choice(["CONNECT ", "CONNECT ", "connect\t", "CONNECT"])
    m.script.connect = verb + json.dumps(options | m.odd(values.CONNECT_OPTIONS))
    for _ in range(8):
        m.script.calls.append(Line(m.random.choice(values.LINES)))
        subject = m.random.choice(values.ODD_SUBJECTS if m.chance(0.2) else values.SUBJECTS)
        m.script.ask(subject, "text", m.some(values.HEADERS, 0, 1), answers=0)
    m.script.calls.append(Line(m.random.choice(values.ODD_LINES)))


def replies(m: Moves) -> None:
    """Sends requests whose reply subjects belong to the stream, and messages to invalid subjects."""
    start(m)
    m.create_consumer(filter_subject="@@.a")
    for _ in range(3):
        subject = m.random.choice(["@@.a", "none.@@", "$JS.API.DIRECT.GET.S@@.@@.none", "$JS.API.CONSUMER.NAMES.S@@"])
        m.script.ask(subject, answers=0, reply=m.random.choice(["@@.reply", ""]))
        m.script.ask(m.random.choice(values.ODD_SUBJECTS + values.SUBJECTS), answers=0)


def stream_settings(m: Moves) -> None:
    m.oddness = 0.9
    for _ in range(4):
        m.create_stream()
        m.mix(4, {m.update_stream: 6, m.create_stream: 1, m.publish: 2, m.purge: 1, m.delete_message: 1})
        m.delete_stream()


def consumer_settings(m: Moves) -> None:
    start(m, **m.some({"max_consumers": [1], "consumer_limits": values.ODD_STREAM["consumer_limits"]}, 0, 1))
    m.oddness = 0.9
    for _ in range(5):
        m.mix(1, {m.create_consumer: 3, m.create_push_consumer: 1})
        m.mix(3, {m.update_consumer: 4, m.create_consumer: 1, m.pull: 1, m.consumer_info: 1})
        m.delete_consumer()


def messages(m: Moves) -> None:
    start(m)
    m.oddness = 0.3
    m.mix(25, {m.publish_with_headers: 6, m.get: 4, m.purge: 1, m.delete_message: 1, m.stream_info: 1})


def limits(m: Moves) -> None:
    per_subject = {"discard": "new", "max_msgs_per_subject": 2, "discard_new_per_subject": True}
    start(m, **(per_subject if m.chance(0.15) else m.some(values.LIMITS, 1, 3)))
    m.mix(20, {m.publish: 6, m.publish_with_headers: 3, m.update_stream: 2, m.purge: 1, m.delete_message: 1})


def pulls(m: Moves) -> None:
    start(m)
    m.create_consumer(**m.some({"max_waiting": [1, 2], "max_batch": [3], "max_bytes": [200]}, 0, 1))
    m.oddness = 0.5
    m.mix(15, {m.pull: 5, m.waiting_pull: 1, m.expiring_pull: 2, m.publish: 5, m.ack: 1})
    m.mix(1, {m.delete_consumer: 1, m.delete_stream: 1})


def acks(m: Moves) -> None:
    start(m)
    m.create_consumer()
    m.pull()
    m.mix(20, {m.ack: 8, m.pull: 4, m.publish: 3, m.update_consumer: 1})


def pushes(m: Moves) -> None:
    start(m)
    m.create_push_consumer()
    m.mix(18, {m.ack: 6, m.publish: 4, m.change_subscription: 2, m.update_consumer: 1})


def filters(m: Moves) -> None:
    start(m)
    m.create_consumer(filter_subject=m.random.choice(values.FILTERS))
    m.mix(18, {m.change_filter: 3, m.pull: 4, m.publish: 4, m.ack: 2})


def removals(m: Moves) -> None:
    start(m, **m.some(values.LIMITS, 0, 1))
    m.create_consumer()
    m.pull()
    m.mix(18, {m.purge: 2, m.delete_message: 2, m.pull: 4, m.publish: 4, m.publish_with_headers: 1, m.ack: 3})


def work_queue(m: Moves) -> None:
    retention(m, "workqueue")


def interest(m: Moves) -> None:
    retention(m, "interest")


def retention(m: Moves, policy: str) -> None:
    start(m, retention=policy)
    for _ in range(2):
        m.create_consumer()
        m.mix(12, {m.publish: 6, m.pull: 6, m.ack: 6, m.change_filter: 1, m.purge: 1})
    m.delete_consumer()


def timeouts(m: Moves) -> None:
    start(m, retention=m.random.choice(["limits", "limits", "workqueue"]))
    timers: list[Fields] = [
        {"ack_wait": ticks(1)},
        {"ack_wait": ticks(2)},
        {"backoff": [ticks(1), HOUR_NS], "max_deliver": 3},
        {"backoff": [ticks(1), ticks(2)], "max_deliver": -1},
    ]
    m.create_consumer(**m.random.choice(timers))
    answers = ["+ACK", "+WPI", "-NAK", f"-NAK {ticks(1, 'text')}", f'-NAK {{"delay":"{ticks(1)}"}}']
    for _ in range(2):
        m.pull()
        # Answer only the newest delivery. Answering several would start timers a few milliseconds apart, and
        # nats-server can fire those out of order.
        m.script.ack(-1, m.random.choice(answers))
        m.script.calls.append(WAIT)
    m.pull()


def expiry(m: Moves) -> None:
    start(m, **m.some({"max_age": [ticks(1), ticks(2)], "duplicate_window": [ticks(1)]}, 1))
    # Do not limit pending acknowledgements, so that no pull waits for a free slot. Deliveries to a waiting pull would
    # race with the expiry of the next message.
    m.create_consumer(max_ack_pending=-1, **m.some({"inactive_threshold": [ticks(0.5)]}, 0, 1))
    for _ in range(2):
        m.publish({"Nats-Msg-Id": "m1"})
        m.pull()
        m.script.calls.append(WAIT)
    m.mix(3, {m.pull: 1, m.get: 1, m.ack: 1})


THEMES = [
    protocol,
    replies,
    stream_settings,
    consumer_settings,
    messages,
    limits,
    pulls,
    acks,
    pushes,
    filters,
    removals,
    work_queue,
    timeouts,
    expiry,
    interest,
]

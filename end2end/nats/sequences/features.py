"""Sequences for the optional features of streams and consumers."""

import values
from moves import Moves
from script import HOUR_NS, Fields, ticks
from themes import WAIT, start
from values import FILTERS, FUTURE, PAST, Table


def read_all(m: Moves) -> None:
    """Compares the stored messages with their headers."""
    m.script.api("DIRECT.GET.S@@", {"seq": 1, "batch": 100}, answers=101)


def time_to_live(m: Moves) -> None:
    settings: Table = {"subject_delete_marker_ttl": [ticks(1), ticks(1), HOUR_NS], "max_msgs_per_subject": [1, 2]}
    m.create_stream(allow_msg_ttl=m.chance(0.9), **m.some(settings), max_age=ticks(1) if m.chance(0.3) else 0)
    for _ in range(2):
        # Let only one subject expire, because the expiry markers of several subjects would arrive in undefined order.
        for _ in range(m.random.randint(1, 3)):
            odd = m.random.choice(["never", "1h", "3600", "0", "", "-1s", "500ms", "text"])
            m.script.ask("@@.a", "text", {"Nats-TTL": odd if m.chance(0.4) else ticks(1, "text")})
        m.mix(1, {m.get: 3, m.purge: 1, m.delete_message: 1})
        m.script.calls.append(WAIT)
        read_all(m)


def pauses(m: Moves) -> None:
    def pause() -> None:
        m.request("CONSUMER.PAUSE.S@@.c", m.some({"pause_until": [FUTURE, FUTURE, PAST, None, "text"]}, 0, 1))

    start(m)
    create = m.create_push_consumer if m.chance(0.3) else m.create_consumer
    create(**m.some({"pause_until": [FUTURE, PAST]}, 0, 1))
    m.mix(12, {pause: 5, m.pull: 2, m.expiring_pull: 1, m.publish: 2, m.ack: 2, m.update_consumer: 1})
    m.request("CONSUMER.PAUSE.S@@.c", {"pause_until": ticks(1, "from now")})
    m.publish()
    m.waiting_pull()
    m.script.calls.append(WAIT)


def resets(m: Moves) -> None:
    def reset() -> None:
        m.script.api("CONSUMER.RESET.S@@.c", m.some({"seq": [0, 1, 2, 4, 99, -1, None]}, 0, 1) or "")

    def ack() -> None:
        m.script.ack(-m.random.randint(1, 3), m.random.choice(["+ACK", "-NAK", "+TERM"]))

    start(m, retention=m.random.choice(["limits", "limits", "workqueue", "interest"]))
    # Do not limit pending acknowledgements, so that no pull has to wait. A waiting pull would receive messages right
    # after a reset, so the counts in the reset's answer would depend on a race.
    m.create_consumer(max_ack_pending=-1)
    m.mix(18, {reset: 3, m.pull: 4, m.publish: 3, ack: 3})


def batched_gets(m: Moves) -> None:
    def batch() -> None:
        options: Table = {"seq": [0, 1, 3, 99], "next_by_subj": FILTERS, "max_bytes": [1, 100], "start_time": [PAST]}
        m.request("DIRECT.GET.S@@", {"batch": m.random.choice([0, 1, 2, 100])} | m.some(options, 1))

    def multi_last() -> None:
        options: Table = {"batch": [1, 2], "seq": [3], "up_to_seq": [0, 2, 99], "up_to_time": [PAST, FUTURE]}
        subjects = m.random.sample([*FILTERS, "other"], m.random.randint(0, 3))
        m.request("DIRECT.GET.S@@", {"multi_last": subjects} | m.some(options))

    start(m)
    m.mix(18, {batch: 4, multi_last: 4, m.publish_with_headers: 2, m.delete_message: 1})


def atomic_batches(m: Moves) -> None:
    odd: Table = {"Nats-Batch-Id": ["", "x" * 65], "Nats-Batch-Sequence": [0, 9, "", "text"], "Nats-Batch-Commit": [0]}
    start(m, allow_atomic=m.chance(0.9), **m.some(values.LIMITS, 0, 1))
    for batch in range(4):
        size = m.random.randint(1, 4)
        for number in range(1, size + 1):
            headers: Fields = {"Nats-Batch-Id": f"b{batch}", "Nats-Batch-Sequence": number}
            if number == size and m.chance(0.9):
                headers["Nats-Batch-Commit"] = m.random.choice([1, 1, 1, "eob"])
            m.publish(headers | (m.some(values.HEADERS | odd, 1, 1) if m.chance(0.3) else {}))
            if m.chance(0.1):
                m.publish()
    read_all(m)


def schedules(m: Moves) -> None:
    options: Table = {
        "Nats-Schedule": [f"@at {FUTURE}", "@at text", "text", ""],
        "Nats-Schedule-TTL": ["1h", "text"],
        "Nats-Schedule-Target": ["", "other", "@@.*", "@@.timer"],
        "Nats-Rollup": ["sub", "all"],
        "Nats-Msg-Id": ["m1"],
        "Nats-TTL": ["1h"],
        "Key": ["a value"],
    }
    start(m, allow_msg_schedules=m.chance(0.9), allow_msg_ttl=m.chance(0.7))
    for _ in range(2):
        for _ in range(m.random.randint(1, 2)):
            headers = {"Nats-Schedule": f"@at {ticks(1, 'from now')}", "Nats-Schedule-Target": "@@.a"}
            m.script.ask("@@.timer", "later", headers | m.some(options, 0, 1))
        m.mix(1, {m.publish: 3, m.purge: 1, m.delete_message: 1})
        m.script.calls.append(WAIT)
        read_all(m)


def mapping(m: Moves, prefix: str) -> Fields:
    """Returns a subject mapping, which may be invalid."""
    source, destination = m.random.choice(
        [
            ("@@.>", ">"),
            ("@@.>", ">"),
            ("@@.a", "x"),
            ("@@.*", "$1"),
            ("@@.*", "{{wildcard(1)}}"),
            ("@@.*.*", "{{wildcard(2)}}.{{ Wildcard(1) }}"),
            ("@@.*", "{{partition(3,1)}}.{{wildcard(1)}}"),
            ("*.a", "{{splitFromLeft(1,2)}}"),
            ("*.a", "{{sliceFromRight(1,3)}}"),
            ("*.a", "{{left(1,2)}}"),
            ("", ">"),
            ("@@.*", "x"),
            ("@@.*", "{{wildcard(2)}}"),
            ("@@.*", "{{other(1)}}"),
            ("@@.>", "x"),
            ("other.>", ">"),
        ]
    )
    return {"src": source, "dest": f"{prefix}.{destination}"}


def republish(m: Moves) -> None:
    m.script.subscribe("copy.@@.>")
    for send in (m.create_stream, m.update_stream):
        m.stream["republish"] = mapping(m, "copy.@@" if m.chance(0.9) else "@@") | {"headers_only": m.chance(0.3)}
        send()
        m.mix(6, {m.publish: 3, m.publish_with_headers: 3, m.delete_message: 1})


def transforms(m: Moves) -> None:
    for send in (m.create_stream, m.update_stream):
        m.stream["subject_transform"] = mapping(m, m.random.choice(["@@", "new.@@"]))
        send()
        m.mix(6, {m.publish: 3, m.publish_with_headers: 3, m.get: 1})
    read_all(m)


FEATURES = [time_to_live, pauses, resets, batched_gets, atomic_batches, schedules, republish, transforms]

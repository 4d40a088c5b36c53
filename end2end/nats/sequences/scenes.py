"""Fixed sequences for the common calls, and for calls that concern all streams."""

from script import HOUR_NS, Fields, Script, ticks


def stream(script: Script, name: str, call: str = "CREATE", /, **config: object) -> None:
    script.api(f"STREAM.{call}.{name}", {"name": name, **config})


def consumer(script: Script, of: str, name: str, action: str = "", /, **config: object) -> None:
    config = {"durable_name": name, "ack_policy": "explicit", **config}
    script.api(f"CONSUMER.CREATE.{of}.{name}", {"stream_name": of, "config": config, "action": action})


def filled(script: Script, name: str, subjects: str, **config: object) -> None:
    stream(script, name, subjects=["s.>"], **config)
    for number, subject in enumerate(subjects):
        script.ask(f"s.{subject}", str(number))


def pull(script: Script, name: str, answers: int = 1, **request: object) -> None:
    script.api(f"CONSUMER.MSG.NEXT.S.{name}", request, answers)


def core(script: Script) -> None:
    script.subscribe("a.*")
    script.subscribe("b.> workers")
    for subject in ["a.b", "b.c.d"]:
        script.ask(subject, "text", {"Key": "a value"})
    script.ask("a.b.c")
    script.subscribe("a..b")


def streams(script: Script) -> None:
    script.api("INFO")
    for _ in range(2):
        stream(script, "S", subjects=["s.>"], description="text", metadata={"owner": "shop"})
    stream(script, "S", subjects=["other"])
    stream(script, "T", subjects=["s.a"])
    stream(script, "T", max_age=ticks(0.5), max_bytes=1000, first_seq=100)
    script.ask("T", "first")
    script.api("STREAM.CREATE.U", {"name": "V"})
    stream(script, "S", "UPDATE", subjects=["s.>", "t"], max_msgs=5)
    stream(script, "S", "UPDATE", subjects=["s.>"], storage="memory")
    stream(script, "NONE", "UPDATE")
    script.api("STREAM.INFO.NONE")
    script.api("STREAM.NAMES", {"subject": "s.x"})
    script.api("STREAM.NAMES", {"offset": 1})
    script.api("STREAM.DELETE.T")
    script.api("STREAM.LIST")
    script.api("STREAM.DELETE.S")
    script.api("STREAM.DELETE.S")


def publishes(script: Script) -> None:
    filled(script, "S", "ab", max_msg_size=200)
    for body in ["one", "another"]:
        script.ask("s.a", body, {"Nats-Msg-Id": "m1"})
    for key, value in [("Stream", "T"), ("Last-Sequence", 1), ("Last-Msg-Id", "m0"), ("Last-Subject-Sequence", 0)]:
        script.ask("s.a", "refused", {f"Nats-Expected-{key}": value})
    for key, value in [("Last-Msg-Id", "m1"), ("Stream", "S"), ("Last-Sequence", 5), ("Last-Subject-Sequence", 6)]:
        script.ask("s.a", "stored", {f"Nats-Expected-{key}": value})
    script.ask("s.a", "x" * 201)
    script.ask("s.a", "", {"Nats-Rollup": "sub"})
    script.ask("s.a", "", {"Nats-TTL": "1s"})
    script.api("STREAM.INFO.S", {"subjects_filter": "s.*"})
    script.api("STREAM.DELETE.S")


def limits(script: Script) -> None:
    full: list[Fields] = [{"max_msgs": 2}, {"max_bytes": 80}, {"max_msgs_per_subject": 1}]
    refusing = [{"discard": "new", **config} for config in full]
    for config in [*full, *refusing, {**refusing[2], "discard_new_per_subject": True}]:
        filled(script, "S", "aba", **config)
        script.api("STREAM.INFO.S")
        script.api("STREAM.DELETE.S")


def messages(script: Script) -> None:
    filled(script, "S", "abcabcab", allow_direct=True)
    script.ask("s.d", "with headers", {"A": "1"})
    for request in [
        {"seq": 9},
        {"seq": 99},
        {"last_by_subj": "s.c"},
        {"last_by_subj": "s.*"},
        {"seq": 3, "next_by_subj": "s.b"},
    ]:
        script.api("STREAM.MSG.GET.S", request)
        script.api("DIRECT.GET.S", request)
    script.api("DIRECT.GET.S.s.a")
    script.api("DIRECT.GET.S.s.none")
    for _ in range(2):
        script.api("STREAM.MSG.DELETE.S", {"seq": 4})
    script.api("STREAM.INFO.S", {"deleted_details": True})
    for purge in [{"filter": "s.b", "keep": 1}, {"seq": 3}, {"keep": 2}, {"keep": 1, "seq": 1}, ""]:
        script.api("STREAM.PURGE.S", purge)
        script.api("STREAM.INFO.S")
    script.api("STREAM.DELETE.S")


def consumers(script: Script) -> None:
    filled(script, "S", "aba")
    consumer(script, "S", "c")
    consumer(script, "S", "c", "create")
    consumer(script, "S", "c", "create", max_deliver=2)
    consumer(script, "S", "c", "update", ack_wait=ticks(0.25))
    consumer(script, "S", "c", deliver_policy="new")
    consumer(script, "S", "none", "update")
    consumer(script, "S", "d", filter_subjects=["s.a", "s.*"])
    consumer(script, "NONE", "c")
    starts: list[Fields] = [
        {"deliver_policy": policy, "filter_subject": "s.*"} for policy in ["new", "last", "last_per_subject"]
    ]
    starts += [{"deliver_policy": "by_start_sequence", "opt_start_seq": 2}, {"filter_subject": "s.b"}]
    for number, config in enumerate(starts):
        consumer(script, "S", f"c{number}", **config)
        pull(script, f"c{number}", batch=5, no_wait=True)
    script.api("CONSUMER.NAMES.S")
    for _ in range(2):
        script.api("CONSUMER.DELETE.S.c")
    script.api("CONSUMER.INFO.S.c")
    script.api("STREAM.DELETE.S")


def pulls(script: Script) -> None:
    filled(script, "S", "aaaaa")
    consumer(script, "S", "c", max_waiting=1, max_batch=10)
    script.api("CONSUMER.MSG.NEXT.S.c")
    script.api("CONSUMER.MSG.NEXT.S.c", "1")
    pull(script, "c", batch=3, max_bytes=10, expires=ticks(0.15))
    pull(script, "c", batch=1, max_bytes=1000, expires=ticks(0.15))
    pull(script, "c", 3, batch=5, no_wait=True)
    pull(script, "c", no_wait=True)
    pull(script, "c", batch=11)
    pull(script, "c", 3, batch=2, expires=ticks(0.25), idle_heartbeat=ticks(0.1))
    pull(script, "c", expires=ticks(0.1), idle_heartbeat=ticks(0.1))
    pull(script, "c", 0, expires=HOUR_NS)
    pull(script, "c", expires=HOUR_NS)
    script.api("CONSUMER.INFO.S.c")
    script.ask("$JS.API.CONSUMER.DELETE.S.c", reply="elsewhere")
    pull(script, "c")
    script.api("STREAM.DELETE.S")


def acknowledgements(script: Script) -> None:
    filled(script, "S", "aaaaa")
    consumer(script, "S", "c", max_ack_pending=4, max_deliver=2, ack_wait=ticks(0.4))
    pull(script, "c", 5, batch=5, expires=ticks(0.1))
    for delivery, body in [(1, "+ACK"), (2, "-NAK"), (3, "+TERM"), (0, "+WPI")]:
        script.ack(delivery, body)
    script.api("CONSUMER.INFO.S.c")
    pull(script, "c", 2, batch=2)
    script.ack(-2)
    script.ack(-1)
    script.api("CONSUMER.INFO.S.c")
    pull(script, "c", expires=HOUR_NS)
    script.ack(-1)
    script.api("CONSUMER.INFO.S.c")
    consumer(script, "S", "all", ack_policy="all")
    pull(script, "all", 4, batch=4)
    script.ack(-2)
    script.api("CONSUMER.INFO.S.all")
    script.api("STREAM.DELETE.S")


def pushes(script: Script) -> None:
    filled(script, "S", "ab")
    consumer(
        script, "S", "c", deliver_subject="pushed", headers_only=True, idle_heartbeat=ticks(0.15), flow_control=True
    )
    pull(script, "c")
    script.subscribe("pushed", 3)
    script.api("CONSUMER.INFO.S.c")
    script.api("STREAM.DELETE.S")


def work_queue(script: Script) -> None:
    filled(script, "S", "aba", retention="workqueue")
    consumer(script, "S", "c", filter_subject="s.a")
    consumer(script, "S", "d", filter_subject="s.*")
    pull(script, "c")
    script.ack(-1)
    script.api("STREAM.INFO.S")
    script.api("STREAM.DELETE.S")


def key_value(script: Script) -> None:
    filled(
        script,
        "S",
        "abaa",
        max_msgs_per_subject=2,
        discard="new",
        allow_rollup_hdrs=True,
        deny_delete=True,
        allow_direct=True,
    )
    script.ask("s.b", "", {"KV-Operation": "DEL"})
    script.ask("s.b", "again", {"Nats-Expected-Last-Subject-Sequence": 5})
    script.ask("s.a", "", {"KV-Operation": "PURGE", "Nats-Rollup": "sub"})
    script.api("STREAM.MSG.DELETE.S", {"seq": 5})
    script.api("DIRECT.GET.S.s.a")
    watcher = {"name": "w", "ack_policy": "none", "mem_storage": True, "num_replicas": 1, "deliver_subject": "watch"}
    script.api(
        "CONSUMER.CREATE.S.w",
        {"stream_name": "S", "config": {**watcher, "deliver_policy": "last_per_subject", "filter_subject": "s.>"}},
    )
    script.subscribe("watch", 2)
    script.ask("s.c", "new", reply="")
    script.api("CONSUMER.LIST.S")
    script.api("STREAM.INFO.S")
    script.api("STREAM.DELETE.S")


SCENES = [core, streams, publishes, limits, messages, consumers, pulls, acknowledgements, pushes, work_queue, key_value]

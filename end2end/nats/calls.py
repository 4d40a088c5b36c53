"""The calls that compare.py makes. Each scene deletes its streams at the end."""

import time

MS = 1_000_000


def stream(client, name, call="CREATE", **config):
    client.api(f"STREAM.{call}.{name}", {"name": name, **config})


def consumer(client, of, name, action="", **config):
    config = {"durable_name": name, "ack_policy": "explicit", **config}
    client.api(f"CONSUMER.CREATE.{of}.{name}", {"stream_name": of, "config": config, "action": action})


def filled(client, name, subjects, **config):
    stream(client, name, subjects=["s.>"], **config)
    for number, subject in enumerate(subjects):
        client.ask(f"s.{subject}", str(number))


def pull(client, name, answers=1, **request):
    return client.api(f"CONSUMER.MSG.NEXT.S.{name}", request, answers)


def core(client):
    client.subscribe("a.*")
    client.subscribe("b.> workers")
    for subject in ["a.b", "b.c.d"]:
        client.ask(subject, "text", {"Key": "a value"})
    client.ask("a.b.c")
    client.subscribe("a..b")
    client.expect(0)


def streams(client):
    client.api("INFO")
    for _ in range(2):
        stream(client, "S", subjects=["s.>"], description="text", metadata={"owner": "shop"})
    stream(client, "S", subjects=["other"])
    stream(client, "T", subjects=["s.a"])
    stream(client, "T", max_age=1000 * MS, max_bytes=1000, first_seq=100)
    client.ask("T", "first")
    client.api("STREAM.CREATE.U", {"name": "V"})
    stream(client, "S", "UPDATE", subjects=["s.>", "t"], max_msgs=5)
    stream(client, "S", "UPDATE", subjects=["s.>"], storage="memory")
    stream(client, "NONE", "UPDATE")
    client.api("STREAM.INFO.NONE")
    client.api("STREAM.NAMES", {"subject": "s.x"})
    client.api("STREAM.NAMES", {"offset": 1})
    client.api("STREAM.DELETE.T")
    client.api("STREAM.LIST")
    client.api("STREAM.DELETE.S")
    client.api("STREAM.DELETE.S")


def publishes(client):
    filled(client, "S", "ab", max_msg_size=200)
    for body in ["one", "another"]:
        client.ask("s.a", body, {"Nats-Msg-Id": "m1"})
    for key, value in [("Stream", "T"), ("Last-Sequence", 1), ("Last-Msg-Id", "m0"), ("Last-Subject-Sequence", 0)]:
        client.ask("s.a", "refused", {f"Nats-Expected-{key}": value})
    for key, value in [("Last-Msg-Id", "m1"), ("Stream", "S"), ("Last-Sequence", 5), ("Last-Subject-Sequence", 6)]:
        client.ask("s.a", "stored", {f"Nats-Expected-{key}": value})
    client.ask("s.a", "x" * 201)
    client.ask("s.a", "", {"Nats-Rollup": "sub"})
    client.ask("s.a", "", {"Nats-TTL": "1s"})
    client.api("STREAM.INFO.S", {"subjects_filter": "s.*"})
    client.api("STREAM.DELETE.S")


def limits(client):
    full = [{"max_msgs": 2}, {"max_bytes": 80}, {"max_msgs_per_subject": 1}]
    refusing = [{"discard": "new", **config} for config in full]
    for config in [*full, *refusing, {**refusing[2], "discard_new_per_subject": True}]:
        filled(client, "S", "aba", **config)
        client.api("STREAM.INFO.S")
        client.api("STREAM.DELETE.S")


def messages(client):
    filled(client, "S", "abcabcab", allow_direct=True)
    client.ask("s.d", "with headers", {"A": "1"})
    for request in [{"seq": 9}, {"seq": 99}, {"last_by_subj": "s.c"}, {"last_by_subj": "s.*"}, {"seq": 3, "next_by_subj": "s.b"}]:
        client.api("STREAM.MSG.GET.S", request)
        client.api("DIRECT.GET.S", request)
    client.api("DIRECT.GET.S.s.a")
    client.api("DIRECT.GET.S.s.none")
    for _ in range(2):
        client.api("STREAM.MSG.DELETE.S", {"seq": 4})
    client.api("STREAM.INFO.S", {"deleted_details": True})
    for request in [{"filter": "s.b", "keep": 1}, {"seq": 3}, {"keep": 2}, {"keep": 1, "seq": 1}, ""]:
        client.api("STREAM.PURGE.S", request)
        client.api("STREAM.INFO.S")
    client.api("STREAM.DELETE.S")


def consumers(client):
    filled(client, "S", "aba")
    consumer(client, "S", "c")
    consumer(client, "S", "c", "create")
    consumer(client, "S", "c", "create", max_deliver=2)
    consumer(client, "S", "c", "update", ack_wait=500 * MS)
    consumer(client, "S", "c", deliver_policy="new")
    consumer(client, "S", "none", "update")
    consumer(client, "S", "d", filter_subjects=["s.a", "s.*"])
    consumer(client, "NONE", "c")
    starts = [{"deliver_policy": policy, "filter_subject": "s.*"} for policy in ["new", "last", "last_per_subject"]]
    for number, config in enumerate([*starts, {"deliver_policy": "by_start_sequence", "opt_start_seq": 2}, {"filter_subject": "s.b"}]):
        consumer(client, "S", f"c{number}", **config)
        pull(client, f"c{number}", batch=5, no_wait=True)
    client.api("CONSUMER.NAMES.S")
    for _ in range(2):
        client.api("CONSUMER.DELETE.S.c")
    client.api("CONSUMER.INFO.S.c")
    client.api("STREAM.DELETE.S")


def pulls(client):
    filled(client, "S", "aaaaa")
    consumer(client, "S", "c", max_waiting=1, max_batch=10)
    client.api("CONSUMER.MSG.NEXT.S.c")
    client.api("CONSUMER.MSG.NEXT.S.c", "1")
    pull(client, "c", batch=3, max_bytes=10, expires=300 * MS)
    pull(client, "c", batch=1, max_bytes=1000, expires=300 * MS)
    pull(client, "c", 3, batch=5, no_wait=True)
    pull(client, "c", no_wait=True)
    pull(client, "c", batch=11)
    pull(client, "c", 3, batch=2, expires=500 * MS, idle_heartbeat=200 * MS)
    pull(client, "c", expires=200 * MS, idle_heartbeat=200 * MS)
    pull(client, "c", 0, expires=5000 * MS)
    pull(client, "c", expires=5000 * MS)
    client.api("CONSUMER.INFO.S.c")
    client.publish("$JS.API.CONSUMER.DELETE.S.c", reply="elsewhere")
    client.expect(1)
    pull(client, "c")
    client.api("STREAM.DELETE.S")


def acknowledgements(client):
    filled(client, "S", "aaaaa")
    consumer(client, "S", "c", max_ack_pending=4, max_deliver=2, ack_wait=800 * MS)
    first, second, third, fourth = pull(client, "c", 5, batch=5, expires=50 * MS)[:4]
    for reply, body in [(second, "+ACK"), (third, "-NAK"), (fourth, "+TERM"), (first, "+WPI")]:
        client.ask(reply, body)
    client.api("CONSUMER.INFO.S.c")
    for reply in pull(client, "c", 2, batch=2):
        client.ask(reply)
    client.api("CONSUMER.INFO.S.c")
    client.ask(pull(client, "c", expires=2000 * MS)[0])
    client.api("CONSUMER.INFO.S.c")
    consumer(client, "S", "all", ack_policy="all")
    client.ask(pull(client, "all", 4, batch=4)[2])
    client.api("CONSUMER.INFO.S.all")
    client.api("STREAM.DELETE.S")


def pushes(client):
    filled(client, "S", "ab")
    consumer(client, "S", "c", deliver_subject="pushed", headers_only=True, idle_heartbeat=300 * MS, flow_control=True)
    pull(client, "c")
    client.subscribe("pushed")
    client.expect(3)
    client.api("CONSUMER.INFO.S.c")
    client.api("STREAM.DELETE.S")


def work_queue(client):
    filled(client, "S", "aba", retention="workqueue")
    consumer(client, "S", "c", filter_subject="s.a")
    consumer(client, "S", "d", filter_subject="s.*")
    client.ask(pull(client, "c")[0])
    time.sleep(0.1)
    client.api("STREAM.INFO.S")
    client.api("STREAM.DELETE.S")


def key_value(client):
    filled(client, "S", "abaa", max_msgs_per_subject=2, discard="new", allow_rollup_hdrs=True, deny_delete=True, allow_direct=True)
    client.ask("s.b", "", {"KV-Operation": "DEL"})
    client.ask("s.b", "again", {"Nats-Expected-Last-Subject-Sequence": 5})
    client.ask("s.a", "", {"KV-Operation": "PURGE", "Nats-Rollup": "sub"})
    client.api("STREAM.MSG.DELETE.S", {"seq": 5})
    client.api("DIRECT.GET.S.s.a")
    watcher = {"name": "w", "ack_policy": "none", "mem_storage": True, "num_replicas": 1, "deliver_subject": "watch"}
    client.api("CONSUMER.CREATE.S.w", {"stream_name": "S", "config": {**watcher, "deliver_policy": "last_per_subject", "filter_subject": "s.>"}})
    client.subscribe("watch")
    client.expect(2)
    client.publish("s.c", "new")
    client.expect(1)
    client.api("CONSUMER.LIST.S")
    client.api("STREAM.INFO.S")
    client.api("STREAM.DELETE.S")


SCENES = [core, streams, publishes, limits, messages, consumers, pulls, acknowledgements, pushes, work_queue, key_value]

"""The values that the generator draws from. The `ODD_` tables hold boundary, invalid and rare values."""

from script import HOUR_NS, Fields

Table = dict[str, list[object]]

PAST, FUTURE = "2001-01-01T00:00:00Z", "2200-01-01T00:00:00Z"
SUBJECTS = ["@@.a", "@@.a", "@@.b", "@@.c.d"]
FILTERS: list[object] = ["@@.a", "@@.b", "@@.*", "@@.>", "@@.c.*"]
ODD_BODIES = ["", "{}", "null", "[]", "{", " ", "text", '{"unknown":1}']

LIMITS: Table = {
    "max_msgs": [-1, 1, 3, 5],
    "max_bytes": [-1, 100, 300],
    "max_msgs_per_subject": [-1, 1, 2],
    "discard": ["old", "new"],
    "max_msg_size": [-1, 60],
}
ODD_STREAM: Table = {
    "name": ["", "other"],
    "description": ["", "text"],
    "unknown": [1],
    "subjects": [[], [""], ["@@.a", "@@.a"], ["@@.*", "@@.a"], ["@@..a"], ["@@.>.a"], ["@@ a"], ["@@.a"], "@@.a"],
    "retention": ["limits", "workqueue", "interest", "", "other"],
    "discard": ["new", "", "other"],
    "storage": ["file", "memory", "", "other"],
    "compression": ["none", "s2", "", "other"],
    "max_msgs": [0, -2, 2**63 - 1, 2**63, 1.5, "1"],
    "max_bytes": [0, -2, 1],
    "max_consumers": [0, -2, 1],
    "max_msgs_per_subject": [0, -2, 1],
    "max_msg_size": [0, -2, 1, 2**31 - 1, 2**31],
    "max_age": [0, -1, 10**8 - 1, HOUR_NS],
    "duplicate_window": [0, -1, 10**8 - 1, 2 * HOUR_NS],
    "num_replicas": [0, -1, 1, 3, 6],
    "first_seq": [0, 1, 100, -1],
    "metadata": [{}, {"a": "b"}, {"a": 1}, {"_nats.other": "x"}],
    "consumer_limits": [{}, {"max_ack_pending": 2}, {"inactive_threshold": HOUR_NS}],
    "placement": [{}],
    "sources": [[]],
    "persist_mode": ["default", "async"],
    "subject_delete_marker_ttl": [0, -1, 1, HOUR_NS],
    **{
        flag: [True, False]
        for flag in [
            "sealed",
            "deny_delete",
            "deny_purge",
            "allow_rollup_hdrs",
            "allow_direct",
            "mirror_direct",
            "no_ack",
            "discard_new_per_subject",
            "allow_msg_ttl",
            "allow_atomic",
            "allow_msg_schedules",
            "allow_msg_counter",
        ]
    },
}

STARTS: list[Fields] = [
    {"deliver_policy": "last"},
    {"deliver_policy": "new"},
    {"deliver_policy": "last_per_subject", "filter_subject": "@@.>"},
    *({"deliver_policy": "by_start_sequence", "opt_start_seq": start} for start in (1, 3, 9)),
    *({"deliver_policy": "by_start_time", "opt_start_time": start} for start in (PAST, FUTURE)),
]
CONSUMER: Table = {
    "filter_subject": FILTERS,
    "max_ack_pending": [-1, 1, 2, 3],
    "max_deliver": [-1, 1, 2, 3],
    "headers_only": [True],
}
ODD_CONSUMER: Table = {
    "durable_name": ["other", "a.b"],
    "name": ["", "other", "a*"],
    "description": ["", "text"],
    "unknown": [1],
    "ack_policy": ["none", "all", "", "other"],
    "replay_policy": ["instant", "original", "", "other"],
    "deliver_policy": ["all", "last_per_subject", "by_start_sequence", "by_start_time", "undefined", "", "other"],
    "opt_start_seq": [0, 1, -1],
    "opt_start_time": [PAST, "", "text"],
    "ack_wait": [0, -1, "1s"],
    "backoff": [[], [HOUR_NS], [HOUR_NS] * 3, [-1]],
    "max_deliver": [0, -2, 1],
    "filter_subject": ["", ">", "other", "@@..a"],
    "filter_subjects": [[], [""], ["@@.a"], ["@@.a", "@@.a"], ["@@.a", "@@.*"], ["@@..a"]],
    "max_ack_pending": [0, -2, 65_536, 100_000],
    "max_waiting": [0, -1, 1],
    "max_batch": [0, -1, 1],
    "max_expires": [0, -1, 1, HOUR_NS // 2],
    "max_bytes": [0, -1, 200],
    "inactive_threshold": [0, -1, HOUR_NS],
    "deliver_subject": ["", "unused.@@", "unused.*", "@@.a", "unused..a"],
    "deliver_group": ["", "group"],
    "idle_heartbeat": [0, -1, 1, HOUR_NS],
    "flow_control": [True, False],
    "mem_storage": [True, False],
    "num_replicas": [0, -1, 1, 3],
    "metadata": [{}, {"a": "b"}],
    "rate_limit_bps": [0, 1000],
    "sample_freq": ["", "50%"],
    "priority_policy": ["none", "overflow"],
    "priority_groups": [[]],
    "pause_until": [PAST, FUTURE, "0001-01-01T00:00:00Z"],
}

HEADERS: Table = {
    "Nats-Msg-Id": ["m1", "m2"],
    "Nats-Expected-Stream": ["S@@", "other"],
    "Nats-Expected-Last-Msg-Id": ["m1", "m2"],
    "Nats-Expected-Last-Sequence": [0, 3, 4, 5],
    "Nats-Expected-Last-Subject-Sequence": [0, 1, 2, 3],
    "Nats-Rollup": ["sub", "sub", "all"],
    "Key": ["a value"],
}
ODD_HEADERS: Table = {
    **{name: ["", "-1", "text"] for name in HEADERS},
    "Nats-Expected-Last-Subject-Sequence-Subject": ["", *FILTERS],
    "Nats-Rollup": ["", "SUB", "other"],
    "nats-msg-id": ["m1"],
    "Nats-TTL": ["1h", "0"],
    "Nats-Incr": ["+1"],
    "Nats-Batch-Id": ["b"],
}

ACKS = [
    "+ACK",
    "+ACK",
    "",
    "+OK",
    "-NAK",
    "-NAK",
    "-NAK 1h",
    f'-NAK {{"delay":{HOUR_NS}}}',
    "-NAK text",
    "+WPI",
    "+TERM",
    "+TERM a reason",
    "+NXT",
    "+NXT 2",
    '+NXT {"batch":2,"no_wait":true}',
    "+ACK text",
    "other",
]
ODD_PULL: Table = {
    "batch": [0, -1, 10**6, "1"],
    "max_bytes": [0, -1, 1, 150],
    "expires": [0, HOUR_NS],
    "no_wait": [False],
    "idle_heartbeat": [0, HOUR_NS],
    "group": ["g"],
    "min_pending": [1],
    "id": ["x"],
    "unknown": [1],
}
PURGE: Table = {"filter": FILTERS, "seq": [1, 2, 4, 99], "keep": [1, 2, 99]}
ODD_PURGE: Table = {"filter": ["", "other", ">"], "seq": [0, -1], "keep": [0, -1], "unknown": [1]}
GET: Table = {"seq": [1, 2, 4, 99], "last_by_subj": FILTERS, "next_by_subj": FILTERS}
ODD_GET: Table = {
    "seq": [0, -1],
    "last_by_subj": ["", "other"],
    "next_by_subj": ["", "other"],
    "start_time": [PAST, FUTURE],
    "no_hdr": [True],
    "batch": [0, 2],
    "unknown": [1],
}
INFO: Table = {"subjects_filter": ["", *FILTERS], "deleted_details": [True], "offset": [0, 1, 99]}

CONNECT_OPTIONS: Table = {
    "verbose": [True],
    "pedantic": [True],
    "echo": [False],
    "no_responders": [False],
    "headers": [False],
    "name": ["", 1],
    "protocol": [0, 1, 2],
    "user": [""],
    "auth_token": [""],
    "lang": ["go"],
    "unknown": [1],
}
LINES = [
    "SUB @@.* a",
    "SUB @@.> b",
    "sub @@.a c",
    "SUB\t@@.b  group\td",
    "SUB @@..a e",
    "SUB @@.>.a f",
    "SUB @@.b a",
    "UNSUB a",
    "UNSUB b 1",
    "UNSUB c 2",
    "UNSUB a 0",
    "UNSUB unknown",
    "PONG",
]
ODD_LINES = ["OTHER", "SUB @@.a", "UNSUB", "PUB @@.a", "PUB @@.a -1", "PUB @@.a 1\r\nab", "PUB @@.a 99999999"]
ODD_SUBJECTS = ["@@..a", "@@.", ".@@", "@@.*", "@@.>", "@@.a*", "@@.ä"]

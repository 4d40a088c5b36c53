"""Random calls to one stream and its consumers."""

from collections.abc import Callable
from random import Random

import values
from script import HOUR_NS, Fields, Line, Script, ticks
from values import Table


class Moves:
    """Appends calls to a script. `stream` and `consumers` hold the configurations that the script last requested,
    even if a server refuses them.
    """

    def __init__(self, script: Script, random: Random) -> None:
        self.script, self.random = script, random
        self.stream: Fields = {"name": "S@@", "subjects": ["@@.>"], "allow_direct": True, "allow_rollup_hdrs": True}
        self.consumers: dict[str, Fields] = {}
        # The probability that a request has odd values.
        self.oddness = 0.0

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, table: Table, least: int = 0, most: int = 2) -> Fields:
        keys = self.random.sample(list(table), self.random.randint(least, most))
        return {key: self.random.choice(table[key]) for key in keys}

    def odd(self, table: Table) -> Fields:
        fields = self.some(table, 1, 1) if self.chance(self.oddness) else {}
        return dict.fromkeys(fields) if self.chance(0.15) else fields

    def mix(self, count: int, weights: dict[Callable[[], None], int]) -> None:
        for move in self.random.choices(list(weights), list(weights.values()), k=count):
            move()

    def request(self, call: str, body: Fields, answers: int = 1) -> None:
        self.script.api(
            call, self.random.choice(values.ODD_BODIES) if self.chance(self.oddness / 10) else body, answers
        )

    def consumer_name(self) -> str:
        return self.random.choice(list(self.consumers) or ["c"])

    def create_stream(self, **config: object) -> None:
        self.stream |= config
        self.request("STREAM.CREATE.S@@", self.stream | self.odd(values.ODD_STREAM))

    def update_stream(self) -> None:
        self.request("STREAM.UPDATE.S@@", self.stream | (self.odd(values.ODD_STREAM) or self.some(values.LIMITS, 0, 1)))

    def delete_stream(self) -> None:
        self.script.api("STREAM.DELETE.S@@")

    def stream_info(self) -> None:
        self.request("STREAM.INFO.S@@", self.some(values.INFO) | self.odd({"unknown": [1]}))

    def publish(self, headers: Fields | None = None) -> None:
        body = self.random.choice(["", "x" * 40, *[f"m{len(self.script.calls)}"] * 4])
        self.script.ask(self.random.choice(values.SUBJECTS), body, headers)

    def publish_with_headers(self) -> None:
        odd = self.some(values.ODD_HEADERS, 1, 1) if self.chance(self.oddness) else {}
        self.publish(self.some(values.HEADERS, 1, 1 if odd else 2) | odd)

    def purge(self) -> None:
        self.request("STREAM.PURGE.S@@", self.some(values.PURGE) | self.odd(values.ODD_PURGE))

    def delete_message(self) -> None:
        odd = self.odd({"seq": [0, -1, 99], "no_erase": [False], "unknown": [1]})
        self.request("STREAM.MSG.DELETE.S@@", {"seq": self.random.randint(1, 6), "no_erase": True} | odd)

    def get(self) -> None:
        call = self.random.choice(["STREAM.MSG.GET.S@@", "DIRECT.GET.S@@"])
        self.request(call, self.some(values.GET, 1) | self.odd(values.ODD_GET))

    def create_consumer(self, **settings: object) -> None:
        name = "d" if "c" in self.consumers else "c"
        config: Fields = {"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS}
        config |= self.some(values.CONSUMER)
        if self.chance(0.1 if self.stream.get("retention") == "workqueue" else 0.6):
            config["ack_policy"] = self.random.choice(["explicit", "all", "all", "none"])
            config |= self.random.choice(values.STARTS) if self.chance(0.4) else {}
        self.consumers[name] = config | settings
        self.send_consumer(name, "create")

    def create_push_consumer(self, **settings: object) -> None:
        name = "d" if "c" in self.consumers else "c"
        self.create_consumer(deliver_subject=f"push.@@.{name}", **settings)
        self.script.subscribe(f"push.@@.{name}")

    def change_subscription(self) -> None:
        subject = f"push.@@.{self.consumer_name()}"
        self.script.calls.append(Line(self.random.choice([f"SUB {subject} {subject}", f"UNSUB {subject}"])))

    def update_consumer(self) -> None:
        name = self.consumer_name()
        self.consumers.setdefault(name, {"durable_name": name}).update(self.some(values.CONSUMER, 0, 1))
        self.send_consumer(name, "update")

    def change_filter(self) -> None:
        name = self.consumer_name()
        config = self.consumers.get(name, {"durable_name": name})
        # Always keep at least one filter, because nats-server 2.15.1 overlooks new messages after an update removes all
        # filters.
        filters = self.some({"filter_subject": values.FILTERS, "filter_subjects": [["@@.a", "@@.c.*"]]}, 1, 1)
        self.consumers[name] = {key: value for key, value in config.items() if not key.startswith("filter")} | filters
        self.send_consumer(name, "update")

    def send_consumer(self, name: str, action: str) -> None:
        config = self.consumers[name] | self.odd(values.ODD_CONSUMER)
        body = {"stream_name": "S@@", "config": config, "action": self.random.choice([action, ""])}
        if self.chance(0.1):
            body |= self.odd({"stream_name": ["", "other"], "action": ["other"], "pedantic": [True], "unknown": [1]})
        self.request(f"CONSUMER.{self.random.choice(['CREATE', 'CREATE', 'DURABLE.CREATE'])}.S@@.{name}", body)

    def delete_consumer(self) -> None:
        name = self.consumer_name()
        self.consumers.pop(name, None)
        self.script.api(f"CONSUMER.DELETE.S@@.{name}")

    def consumer_info(self) -> None:
        self.script.api(self.random.choice([f"CONSUMER.INFO.S@@.{self.consumer_name()}", "CONSUMER.NAMES.S@@"]))

    def pull(self) -> None:
        body = {"batch": self.random.randint(1, 4), "no_wait": True} | self.odd(values.ODD_PULL)
        self.request(f"CONSUMER.MSG.NEXT.S@@.{self.consumer_name()}", body, answers=0)

    def waiting_pull(self) -> None:
        body = self.random.choice(["", "2", {"batch": 3, "expires": HOUR_NS}])
        self.script.api(f"CONSUMER.MSG.NEXT.S@@.{self.consumer_name()}", body, answers=0)

    def expiring_pull(self) -> None:
        body = {"batch": 4, "expires": ticks(0.1)} | self.some({"max_bytes": [150, 1000], "no_wait": [True]}, 0, 1)
        self.script.api(f"CONSUMER.MSG.NEXT.S@@.{self.consumer_name()}", body, answers=4)

    def ack(self) -> None:
        self.script.ack(-self.random.randint(1, 4), self.random.choice(values.ACKS))

"""The worker for `test_orders.py`. Its output simulates a bank's ledger."""

import os
import random

import wiber

orders, parts, charges, receipts = (
    wiber.Queue(name, max_deliveries=1_000, backoff=[0.1]) for name in ("orders", "parts", "charges", "receipts")
)


@parts.task
async def pack(order: int, item: int) -> int:
    return 100 * order + item


@orders.task
def fulfil(order: int) -> str:
    def charge() -> str:
        token = f"{order} {os.urandom(8).hex()}"
        os.write(1, f"charge {token}\n".encode())
        charges.enqueue(token)
        job.sleep(random.uniform(0, 0.05))
        return token

    job = wiber.current_job()
    count = job.step("reserve", lambda: 20)
    token = job.step("charge", charge)
    os.write(1, f"seen {token}\n".encode())
    packed = job.join("pack", (pack.message(order, item) for item in range(count)))
    if packed.results() != list(range(100 * order, 100 * order + count)) or job.wait("signed") != order:
        raise wiber.Reject("the results or the signal are those of another order")
    job.step("ship", lambda: job.publish("shipped", token))
    job.enqueue(receipts, token)
    return token

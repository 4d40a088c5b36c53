"""Tests cancelling a job by its unique name. `test_workers.py` tests cancelling with `kill`."""

import wiber


def test_a_unique_name_selects_only_its_job(new_queue: str) -> None:
    queue = wiber.Queue(new_queue)
    first, tenth = (queue.enqueue(unique=name, delay=3600) for name in ("remind 1", "remind 10"))
    assert [job["id"] for job in queue.search(unique="remind 1")] == [first.id]
    assert queue.cancel_matching(unique="remind 1").count == 1
    assert [first.state(), tenth.state()] == ["cancelled", "delayed"]

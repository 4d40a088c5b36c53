"""Tests cancelling a job by its unique name, or with `kill`. That the process is really killed is tested in
`test_workers.py`.
"""

import pytest
import wiber


def test_a_unique_name_selects_only_its_job(new_queue: str) -> None:
    queue = wiber.Queue(new_queue)
    first, tenth = (queue.enqueue(unique=name, delay=3600) for name in ("remind 1", "remind 10"))
    assert [job["id"] for job in queue.search(unique="remind 1")] == [first.id]
    assert queue.cancel_matching(unique="remind 1").count == 1
    assert [first.state(), tenth.state()] == ["cancelled", "delayed"]


def test_log_format_5_refuses_a_kill_and_leaves_the_job(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    monkeypatch.setenv("WIBER_MAX_LOG_FORMAT", "5")
    request.getfixturevalue("wiber_cluster")
    job = wiber.Queue("q").enqueue()
    with pytest.raises(wiber.Refused, match="format 6"):
        job.cancel(kill=True)
    assert job.state() == "waiting"

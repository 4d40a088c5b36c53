"""Tests backups, restores and imports with real processes, also from nats-server and with large messages."""

import argparse
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import backups
import buckets
import fresh
import from_nats
import growth
import large
import proxy
import queues
import trials
import volumes
from servers import Lab

Test = Callable[[Lab, float], None]

parser = argparse.ArgumentParser(prog="backups", description=__doc__)
parser.add_argument("programs", type=Path, help="the folder with wiber and wiber-node")
parser.add_argument("only", nargs="?", default="", help="run the tests whose names contain this")
parser.add_argument("--nats-server", required=True, metavar="PATH")
parser.add_argument("--minio", metavar="PATH", help="without it, all backups go to folders")
parser.add_argument("--seconds", type=float, default=15, help="how long processes are killed during a backup")
parser.add_argument("--messages", type=int, default=30_000, help="how many messages move from nats-server")
parser.add_argument("--trials", action="store_true", help="also run the trials of buckets, which take minutes")
parser.add_argument("--gigabytes", type=float, help="also back up and restore this much; needs four times the space")
options = parser.parse_args()
ports: set[int] = set()
# Remove the developer's S3 settings from the environment, so that no test can reach a real bucket.
for name in [name for name in os.environ if name.startswith(("AWS_", "WIBER_S3_"))]:
    del os.environ[name]


def passes(test: Test, size: float = 0) -> bool:
    if options.only not in test.__name__:
        return True
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="wiber-backups-") as folder, ExitStack() as ends:
        try:
            test(Lab(options.programs, options.nats_server, options.minio, Path(folder), ends, {}, ports), size)
        except Exception:  # noqa: BLE001
            files = [*Path(folder).glob("*.log"), *Path(folder).glob("cluster-*/*.log")]
            logs = [f"--- {log.name}\n{log.read_text()[-1500:]}" for log in files]
            print(*logs, traceback.format_exc()[-4000:], f"FAILED {test.__name__}", sep="\n", flush=True)
            return False
    print(f"ok {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    return True


# Run these tests alone, because parallel tests would take the processor time that the leader needs for its heartbeats.
alone = passes(large.the_largest_messages_go_every_way_without_an_election, options.trials)
if options.trials:
    alone &= passes(queues.a_large_queue_comes_back_beside_traffic, 300_000)
if options.gigabytes:
    alone &= passes(trials.a_large_backup_needs_little_memory, options.gigabytes)
with ThreadPoolExecutor(3) as pool:
    runs = [
        pool.submit(passes, backups.every_moment_is_restored, options.seconds),
        pool.submit(passes, from_nats.streams_buckets_and_consumers_move_in_two_passes, options.messages),
        pool.submit(passes, from_nats.what_cannot_move_is_named),
        pool.submit(passes, backups.a_place_has_one_cluster_and_one_writer),
        pool.submit(passes, backups.damage_is_named_with_the_last_good_moment),
        pool.submit(passes, backups.a_file_restores_no_moment_before_its_cleaning),
        pool.submit(passes, backups.what_is_no_longer_kept_is_deleted),
        pool.submit(passes, growth.a_history_is_uploaded_once_although_its_start_is_cut),
        pool.submit(passes, growth.erased_records_leave_although_the_writer_was_killed),
        pool.submit(passes, growth.small_pieces_are_merged_and_every_moment_stays),
        pool.submit(passes, growth.a_lost_piece_is_fetched_again_without_the_history),
        pool.submit(passes, fresh.a_writer_mends_its_place),
        pool.submit(passes, fresh.a_writer_finds_changed_bytes_and_a_cut_end),
        pool.submit(passes, fresh.a_restored_cluster_misses_its_backup_and_its_nodes),
        pool.submit(passes, fresh.the_old_writer_stays_after_a_restore),
        pool.submit(passes, fresh.removed_nodes_do_not_hide_a_new_cluster_from_the_writer),
        pool.submit(passes, queues.a_queue_comes_back_from_a_bucket),
        pool.submit(passes, buckets.every_request_is_retried_at_a_virtual_host),
        pool.submit(passes, buckets.a_locked_file_holds_up_nothing),
        pool.submit(passes, buckets.expiring_credentials_are_read_again),
        pool.submit(passes, buckets.another_kind_of_listing_is_read),
        pool.submit(passes, proxy.a_bucket_is_reached_through_a_proxy, True),
        pool.submit(passes, volumes.a_restore_works_on_any_volume),
    ]
    if options.trials:
        runs += [
            pool.submit(passes, proxy.a_bucket_is_reached_through_a_proxy, False),
            pool.submit(passes, trials.requests_are_few_and_the_backup_is_close, 120),
            pool.submit(passes, trials.kept_moments_are_restored_from_a_throttled_bucket, 20),
            pool.submit(passes, trials.a_short_log_gets_a_base_long_before_a_day_has_passed),
            pool.submit(passes, trials.a_writer_takes_over_only_from_a_silent_one),
            pool.submit(passes, fresh.a_bucket_without_a_base_is_reported_and_mended),
            pool.submit(passes, fresh.an_overwritten_piece_in_a_bucket_is_read_first),
            pool.submit(passes, fresh.an_unreadable_base_is_not_fresh_and_is_replaced),
        ]
sys.exit(not (alone and all(run.result() for run in runs)))

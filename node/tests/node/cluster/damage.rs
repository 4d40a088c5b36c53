//! Tests nodes with damaged files. A node must repair damaged segments with entries from the other nodes. If other
//! files are damaged, the node must refuse to start. `--rebuild` must not delete any file.

use std::{
    fs,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    path::Path,
};

use crate::{
    cluster::assert_complete,
    support::{TIMEOUT, cluster::Cluster, node_id, rows::parse_rows, wait_for},
};

/// Publishes `count` small messages and returns their ids.
fn publish(cluster: &Cluster, at: usize, first: usize, count: usize) -> Vec<String> {
    let mut conn = cluster.conn(at);
    let ids = (first..first + count).map(|n| format!("m-{n}"));
    ids.inspect(|id| {
        let answer = conn.ask(&format!("PUB t --id {id} message"));
        assert!(answer.starts_with("OK "), "{answer}");
    })
    .collect()
}

fn flip_byte(path: &Path, position: u64) {
    let mut file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("a file to damage");
    let mut byte = [0];
    file.seek(SeekFrom::Start(position)).expect("a position");
    file.read_exact(&mut byte).expect("a byte at this position");
    file.seek(SeekFrom::Start(position)).expect("a position");
    file.write_all(&[byte[0] ^ 1]).expect("a writable file");
}

fn console_output(cluster: &Cluster, at: usize) -> String {
    fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).unwrap_or_default()
}

#[test]
fn a_node_with_a_damaged_vote_names_the_place_and_starts_only_with_rebuild() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let mut acknowledged = publish(&cluster, leader, 0, 50);
    let damaged = cluster.follower();
    let old_raft_id = cluster.status(damaged).expect("a status")["raft_id"].clone();
    cluster.settled_history("t");
    cluster.kill(damaged);
    for slot in [0, 4096] {
        flip_byte(&cluster.node_folder(damaged).join("log/vote"), slot + 50);
    }
    cluster.start_node(damaged);
    let status = cluster.wait_for_exit(damaged);
    assert!(!status.success(), "{status}");
    let said = console_output(&cluster, damaged);
    for words in ["log/vote is damaged at byte", "expected", "found", "--rebuild"] {
        assert!(said.contains(words), "the log does not contain `{words}`: {said}");
    }
    let leader = cluster.wait_for_leader();
    acknowledged.extend(publish(&cluster, leader, 50, 50));

    cluster.start_node_with(damaged, &["--rebuild"]);
    let status = wait_for("the rebuilt node is a member again", TIMEOUT, || {
        let status = cluster.status(damaged)?;
        (status["role"] == "follower" && status["formation"]["state"] == "formed").then_some(status)
    });
    assert_ne!(status["raft_id"], old_raft_id);
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    let aside: Vec<_> = fs::read_dir(cluster.data_root())
        .expect("a data root")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.to_string_lossy().contains(".set-aside-"))
        .collect();
    let [aside] = &aside[..] else {
        panic!("expected one directory that was set aside, found {aside:?}");
    };
    let segment = fs::metadata(aside.join("log/00000000000000000000.seg")).expect("the old log");
    assert_eq!(
        std::os::unix::fs::MetadataExt::mode(&segment) & 0o007,
        0,
        "other users have no access"
    );
}

/// `--rebuild` must be refused while the cluster needs the node's data. If two of three nodes were rebuilt at the same
/// time, no majority would be left to let them join again.
#[test]
fn a_node_is_not_rebuilt_while_the_cluster_needs_its_data() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    for at in &others {
        cluster.kill(*at);
    }
    for reason in ["the cluster needs the data of", "no other node with data answers"] {
        cluster.start_node_with(others[0], &["--rebuild"]);
        assert_eq!(cluster.wait_for_exit(others[0]).code(), Some(2));
        let said =
            fs::read_to_string(cluster.path(&format!("{}.stderr", node_id(others[0])))).expect("a file");
        assert!(said.contains(reason), "{said}");
        if cluster.running() == [leader] {
            cluster.kill(leader);
        }
    }

    cluster.start_node(leader);
    cluster.start_node(others[1]);
    cluster.wait_for_leader();
    cluster.start_node_with(others[0], &["--rebuild"]);
    cluster.settled_history("t");
}

/// Finds the message with the id `id` in a node's log, and flips one of its bits. Returns the path of the damaged
/// segment file.
pub(super) fn damage_message(cluster: &Cluster, at: usize, id: &str) -> std::path::PathBuf {
    let files = fs::read_dir(cluster.node_folder(at).join("log")).expect("a log");
    let found = files.map(|file| file.expect("a file").path()).find_map(|path| {
        path.extension().filter(|extension| *extension == "seg")?;
        let bytes = fs::read(&path).expect("a segment");
        let position = bytes.windows(id.len()).position(|found| found == id.as_bytes())?;
        Some((path, position))
    });
    let (segment, position) = found.expect("the message");
    flip_byte(&segment, position as u64);
    segment
}

/// Waits until the node's status has a text in this field of `storage`, and returns the text.
fn await_storage_field(cluster: &Cluster, at: usize, field: &str) -> String {
    wait_for(field, TIMEOUT, || {
        Some(cluster.status(at)?["storage"][field].as_str()?.to_owned())
    })
}

#[test]
fn nodes_whose_logs_are_damaged_in_different_places_repair_each_other_at_the_start() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let acknowledged = publish(&cluster, cluster.wait_for_leader(), 10, 30);
    cluster.settled_history("t");
    for at in 0..3 {
        cluster.kill(at);
        damage_message(&cluster, at, &acknowledged[5 * at]);
    }
    cluster.start_node(0);
    let waiting = await_storage_field(&cluster, 0, "damage");
    assert!(waiting.contains("waiting for a copy from n2 or n3"), "{waiting}");
    cluster.start_node(1);
    cluster.start_node(2);
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    for at in 0..3 {
        assert_eq!(cluster.status(at).expect("a status")["storage"]["repairs"], 1);
    }
}

/// If committed entries are abandoned, the cluster must get a new id. With the same id, a subscriber would wait at its
/// old offset and miss the new messages that reuse lower offsets.
#[test]
fn entries_without_an_intact_copy_are_given_up_only_by_a_new_cluster() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let acknowledged = publish(&cluster, cluster.wait_for_leader(), 10, 30);
    cluster.settled_history("t");
    let old_id = cluster.status(0).expect("a status")["cluster_id"].clone();
    cluster.kill_all();
    for at in 0..3 {
        damage_message(&cluster, at, &acknowledged[20]);
        cluster.start_node(at);
    }
    let waiting = await_storage_field(&cluster, 0, "damage");
    let (_, way_out) = waiting.split_once("start this node with ").expect("the way out");
    let options: Vec<&str> = way_out.split([' ', ',']).take(3).collect();
    cluster.kill(0);

    cluster.start_node_with(0, &options[1..]);
    await_storage_field(&cluster, 0, "damage");
    cluster.kill(0);
    for (options, refusal) in [
        (&options[..1], "add --give-up-entry"),
        (&options[..], "n2 still runs"),
    ] {
        cluster.start_node_with(0, options);
        assert!(!cluster.wait_for_exit(0).success());
        let said = fs::read_to_string(cluster.path("n1.stderr")).expect("the node's stderr");
        assert!(said.contains(refusal), "{said}");
    }

    cluster.kill_all();
    cluster.start_node_with(0, &options);
    cluster.wait_for_leader();
    for at in 1..3 {
        cluster.start_node_with(at, &["--rebuild"]);
    }
    let kept = parse_rows(&cluster.settled_history("t"));
    assert_complete(&kept, &acknowledged[..20]);
    assert_eq!(kept.len(), 20);
    let new_id = cluster.status(0).expect("a status")["cluster_id"].clone();
    assert!(new_id.is_string() && new_id != old_id, "{new_id}");
}

/// A node has lost its newest segment, but another node still has most of those entries. The damaged node must advise
/// continuing from that other node, instead of giving up the whole segment.
#[test]
fn a_node_without_its_newest_segment_names_the_node_whose_log_goes_further() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    let (damaged, other) = ((leader + 1) % 3, (leader + 2) % 3);
    publish(&cluster, leader, 10, 30);
    cluster.settled_history("t");
    cluster.stop(damaged);
    cluster.kill(leader);
    let files = fs::read_dir(cluster.node_folder(damaged).join("log")).expect("a log");
    let paths = files.map(|file| file.expect("a file").path());
    let newest = paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
        .max();
    fs::remove_file(newest.expect("a segment")).expect("a file");
    cluster.start_node(damaged);
    let advice = format!("start {} with --force-new-cluster:", node_id(other));
    wait_for(&advice, TIMEOUT, || {
        await_storage_field(&cluster, damaged, "damage")
            .contains(&advice)
            .then_some(())
    });
}

#[test]
fn the_scrubber_has_an_entry_repaired_that_nobody_reads() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let acknowledged = publish(&cluster, cluster.wait_for_leader(), 10, 100);
    cluster.settled_history("t");
    // Restart the follower to drop the entry from its memory, so that only the copy on disk remains.
    let damaged = cluster.follower();
    cluster.kill(damaged);
    cluster.start_node(damaged);
    cluster.settled_history("t");
    damage_message(&cluster, damaged, &acknowledged[0]);
    wait_for("a repair", TIMEOUT, || {
        (cluster.status(damaged)?["storage"]["repairs"] == 1).then_some(())
    });
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}

/// A damaged last entry looks like an interrupted write, but it might have been committed. So the damaged node must not
/// help to elect a leader that lacks the entry.
#[test]
fn a_node_whose_last_entry_is_damaged_elects_no_leader_without_it() {
    for returns in [true, false] {
        let mut cluster = Cluster::start(3);
        let leader = cluster.wait_for_leader();
        let (damaged, behind) = ((leader + 1) % 3, (leader + 2) % 3);
        cluster.kill(behind);
        let acknowledged = publish(&cluster, leader, 1_000, 1);
        cluster.kill(damaged);
        cluster.kill(leader);
        damage_message(&cluster, damaged, &acknowledged[0]);
        // Delete the `committed` file. Otherwise the node could see from that file that the damaged entry had been
        // flushed.
        fs::remove_file(cluster.node_folder(damaged).join("log/committed")).expect("a file");
        cluster.start_node(damaged);
        cluster.start_node(behind);
        let waiting = wait_for("the node waits only for the old leader", TIMEOUT, || {
            let waiting = await_storage_field(&cluster, damaged, "lost_tail");
            waiting
                .contains(&format!("waits for {}.", node_id(leader)))
                .then_some(waiting)
        });
        if returns {
            wait_for("the wait has lasted several election timeouts", TIMEOUT, || {
                console_output(&cluster, damaged)
                    .contains("--give-up-entry")
                    .then_some(())
            });
            cluster.start_node(leader);
            assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
        } else {
            let (_, index) = waiting.rsplit_once(' ').expect("the way out");
            cluster.kill(damaged);
            cluster.start_node_with(damaged, &["--give-up-entry", index]);
            cluster.wait_for_leader();
        }
    }
}

#[test]
fn a_damaged_index_segment_is_rebuilt_at_the_start() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let leader = cluster.wait_for_leader();
    // An index segment covers 64 MiB of the log, so 70 messages of almost 1 MiB fill the first segment.
    let text = "x".repeat((1 << 20) - 1_000);
    let mut conn = cluster.conn(leader);
    for n in 0..70 {
        let answer = conn.ask(&format!("PUB large --id l-{n} {text}"));
        assert!(answer.starts_with("OK "), "{answer}");
    }
    let acknowledged = publish(&cluster, leader, 0, 20);
    cluster.settled_history("t");
    let damaged = cluster.follower();
    let segment = cluster
        .node_folder(damaged)
        .join("index/00000000000000000000.part");
    wait_for("the first index segment is written", TIMEOUT, || {
        segment.is_file().then_some(())
    });
    let original = fs::read(&segment).expect("a readable file");
    cluster.kill(damaged);
    // The damaged byte is in the header of the index segment, which a node reads at every start.
    flip_byte(&segment, 40);
    fs::write(segment.with_added_extension("tmp"), "half a segment").expect("a writable file");

    cluster.start_node(damaged);
    wait_for("the index segment has its original content", TIMEOUT, || {
        (fs::read(&segment).ok()? == original).then_some(())
    });
    let said = console_output(&cluster, damaged);
    assert!(said.contains("rebuilding an index segment"), "{said}");
    assert!(!segment.with_added_extension("tmp").exists());
    cluster.wait_for_leader();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
    let first = cluster.conn(damaged).history("large", 1_000);
    assert_eq!(first.len(), 70);
}

#[test]
fn a_start_skips_old_segments_until_a_read_has_found_their_damage() {
    let mut cluster = Cluster::start(1);
    let (mut conn, text) = (cluster.conn(0), "x".repeat(1_000_000));
    publish(&cluster, 0, 70_000, 1);
    // A starting node skips checking the log's first segment only if the index covers 64 entries beyond it. Publish
    // enough for that.
    for n in 0..140 {
        assert!(conn.ask(&format!("PUB large {text}")).starts_with("OK "));
        publish(&cluster, 0, n, 1);
    }
    wait_for("the second index segment is written", TIMEOUT, || {
        let files = fs::read_dir(cluster.node_folder(0).join("index")).ok()?.flatten();
        files
            .filter(|file| file.path().extension().is_some_and(|of| of == "part"))
            .nth(1)
    });
    cluster.kill(0);
    let summary = damage_message(&cluster, 0, "m-70000").with_extension("sum");
    assert!(summary.exists());
    cluster.start_node(0);
    cluster.await_answer(0, "READ t --from 2 --limit 1", "RECORD");
    let mut reader = cluster.conn(0);
    reader.send("READ t --from 1 --limit 1\n");

    wait_for("the summary is deleted", TIMEOUT, || {
        (!summary.exists()).then_some(())
    });
}

#[cfg(target_os = "linux")]
#[test]
fn a_key_that_was_loaded_in_bulk_is_read_and_checked_without_its_whole_entry() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let node = cluster.wait_for_leader();
    let mut conn = cluster.conn(node);
    let value = |key: usize| format!("{key:x>1999}.");
    // Write more than twice as much as fits into the node's cache of partly read entries.
    for batch in 0..40 {
        conn.check_answer("BATCH 500", "OK batch 500");
        for key in batch * 500..(batch + 1) * 500 {
            conn.send(format!("PUBLISH bulk 2000 --key k{key}\n{}\n", value(key)));
        }
        (0..500).for_each(|_| assert!(conn.line().starts_with("OK ")));
    }
    cluster.kill(node);
    cluster.start_node(node);
    cluster.await_answer(node, "READ bulk --key k19999", "RECORD");
    let mut conn = cluster.conn(node);
    let mut read = |key: usize| {
        let before = cluster.read_bytes(node);
        let answer = conn.ask(&format!("READ bulk --key k{key}"));
        assert!(answer.contains(&value(key)), "{answer}");
        assert!(conn.line().starts_with("OK"));
        cluster.read_bytes(node) - before
    };
    for batch in 0..40 {
        read(batch * 500);
    }
    // Check only the median, because the background scrubber also reads from the disk. Any 16 entries can be cached,
    // because a read that finds its record through a locator pushes no entry out of the cache.
    let mut sizes: Vec<_> = (0..40).map(|batch| read(batch * 500 + 250)).collect();
    sizes.sort_unstable();
    assert!((2_000..100_000).contains(&sizes[20]), "{sizes:?}");

    damage_message(&cluster, node, "x777.");
    let answer = wait_for("the key is repaired", TIMEOUT, || {
        Some(conn.ask("READ bulk --key k777")).filter(|answer| answer.starts_with("RECORD"))
    });
    assert!(answer.contains(&value(777)), "{answer}");
}

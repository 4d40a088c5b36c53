//! Tests a rolling upgrade: nodes of the previous release are replaced one by one while messages are published. A rolling
//! downgrade must work too, as long as the log format has not been switched.

mod members;
mod served;

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

use wiber_protocol::upkeep::{NEWEST_LOG_FORMAT, OLDEST_SERVED_FORMAT, PIN_VARIABLE};

use self::{members::Members, served::FeatureRounds};
use crate::{
    cluster::{addresses, assert_complete},
    released::format_8,
    support::{NODE, TIMEOUT, cluster::Cluster, publisher::Publishers, rows::parse_rows, wait_for},
};

fn released_binary() -> PathBuf {
    env::var_os("WIBER_RELEASED_NODE")
        .expect("WIBER_RELEASED_NODE names a released node")
        .into()
}

/// Configures `count` nodes. They have NATS ports.
fn configure_cluster(count: usize) -> Cluster {
    let cluster = Cluster::with_nodes(count);
    cluster.open_nats_ports();
    cluster
}

/// Waits until the publishers have published `more` further messages.
#[track_caller]
fn await_messages(publishers: &Publishers, more: usize) {
    let end = publishers.acknowledged() + more;
    wait_for("more messages", TIMEOUT, || {
        (publishers.acknowledged() >= end).then_some(())
    });
}

/// Publishes enough data to fill an index segment, so that each node writes a segment with a checkpoint.
fn fill_index_segment(cluster: &Cluster, name: &str) {
    let text = "x".repeat(1_000_000);
    for id in 0..75 {
        cluster.await_answer(0, &format!("PUB large --id {name}-{id} {text}"), "OK ");
    }
}

/// Returns the index segments of a node.
fn index_segments(cluster: &Cluster, at: usize) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(cluster.node_folder(at).join("index")).expect("a folder");
    let paths = files.map(|file| file.expect("a file").path());
    let segments = paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "part"));
    let read = |path: PathBuf| Some((path.clone(), fs::read(path).ok()?));
    segments.filter_map(read).collect()
}

/// Makes each node write a further index segment, and returns all segments of each node.
fn add_index_segment(cluster: &Cluster, name: &str) -> [BTreeMap<PathBuf, Vec<u8>>; 3] {
    let before = [0, 1, 2].map(|at| index_segments(cluster, at));
    fill_index_segment(cluster, name);
    [0, 1, 2].map(|at| {
        wait_for("a new index segment", TIMEOUT, || {
            let segments = index_segments(cluster, at);
            let has_new = segments.keys().next_back() > before[at].keys().next_back();
            has_new.then_some(segments)
        })
    })
}

/// Checks that a node still has the index segments in `written`, byte for byte. Log cleaning can delete old segments
/// and add new ones, so both are allowed. The newest segment in `written` must still exist.
fn assert_segments_kept(cluster: &Cluster, at: usize, written: &BTreeMap<PathBuf, Vec<u8>>) {
    let kept = index_segments(cluster, at);
    let first_needed = kept.keys().next().min(written.keys().next_back());
    for (path, bytes) in written {
        assert!(
            Some(path) < first_needed || kept.get(path) == Some(bytes),
            "the release has rebuilt {}",
            path.display()
        );
    }
}

/// Restarts the nodes one by one under load, replacing the executable `from` with `to`. Kills the leader after each
/// step.
fn replace_nodes(cluster: &mut Cluster, from: &Path, to: &Path, publishers: &Publishers, members: &Members) {
    for at in 0..3 {
        await_messages(publishers, 200);
        cluster.stop(at);
        cluster.use_binary(to);
        cluster.start_node(at);
        cluster.wait_for_leader();
        await_messages(publishers, 200);
        members.await_progress();
        // The leader that is killed here can run either version. The same is true of the next leader.
        let killed = cluster.wait_for_leader();
        cluster.use_binary(if killed <= at { to } else { from });
        cluster.kill(killed);
        cluster.wait_for_leader();
        cluster.start_node(killed);
        cluster.wait_for_leader();
    }
    members.await_progress();
}

/// Upgrades the three released nodes of a cluster, downgrades them, and upgrades them again. Then switches the log
/// format. Each version must continue with the data that the previous versions stored.
fn upgrade_under_load(cluster: &mut Cluster) {
    let (old, new) = (&released_binary(), Path::new(NODE));
    let publishers = Publishers::start(3, addresses(cluster, 3), "t");
    let members = Members::start(&addresses(cluster, 3));
    let mut served = FeatureRounds::default();
    served.check_and_add_round(cluster);

    replace_nodes(cluster, old, new, &publishers, &members);
    served.check_and_add_round(cluster);
    // Add an extra index segment, which the test does not compare. Log cleaning will delete the first segment, because
    // over a third of it is deleted records from the archive.
    add_index_segment(cluster, "early");
    let written = add_index_segment(cluster, "large");
    cluster.await_log_format(OLDEST_SERVED_FORMAT);

    replace_nodes(cluster, new, old, &publishers, &members);
    served.check_and_add_round(cluster);
    for (at, segments) in written.iter().enumerate() {
        assert_segments_kept(cluster, at, segments);
    }

    replace_nodes(cluster, old, new, &publishers, &members);
    cluster.await_log_format(OLDEST_SERVED_FORMAT);
    cluster.switch_format();
    served.check_and_add_round(cluster);
    await_messages(&publishers, 200);
    let acknowledged = publishers.stop();
    let history = cluster.settled_history("t");
    assert_complete(&parse_rows(&history), &acknowledged);
    members.verify_deliveries(history.len());
    cluster.await_answer(0, "GROUP t g --delete", "OK ");
    cluster.settled_history("t");
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn released_and_new_nodes_carry_a_load_together() {
    let mut cluster = configure_cluster(3);
    cluster.use_binary(released_binary());
    cluster.start();
    upgrade_under_load(&mut cluster);
    let history = cluster.settled_history("t");
    cluster.stop(0);
    cluster.use_binary(released_binary());
    cluster.start_node(0);
    if OLDEST_SERVED_FORMAT < NEWEST_LOG_FORMAT {
        assert!(!cluster.wait_for_exit(0).success());
        cluster.await_log_line(0, &format!("format version {NEWEST_LOG_FORMAT}"));
    } else {
        // The switch has changed nothing, so the release must still read everything.
        assert!(
            cluster.settled_history("t") == history,
            "the records have changed"
        );
    }
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn a_released_node_opens_a_cut_log_that_uses_nothing_new() {
    let mut cluster = configure_cluster(1);
    cluster.append_config("retention: { max_bytes: 1MiB }\n");
    cluster.set_variable(0, PIN_VARIABLE, &OLDEST_SERVED_FORMAT.to_string());
    cluster.start();
    cluster.await_log_format(OLDEST_SERVED_FORMAT);
    let mut served = FeatureRounds::default();
    served.check_and_add_round(&cluster);
    fill_index_segment(&cluster, "large");
    wait_for("retention cuts the log", TIMEOUT, || {
        (cluster.status(0)?["first_log_index"] != 0).then_some(())
    });
    let before = cluster.settled_history("large");
    cluster.stop(0);
    cluster.use_binary(released_binary());
    cluster.start();
    assert!(
        cluster.settled_history("large") == before,
        "the records have changed"
    );
    served.check_and_add_round(&cluster);
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn edits_reactions_and_settings_survive_the_upgrade() {
    let mut cluster = Cluster::open_released_with(format_8::ARCHIVE, &released_binary());
    upgrade_under_load(&mut cluster);
    format_8::check_chats(&cluster);
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn a_new_cluster_with_a_released_member_begins_in_its_format() {
    let mut cluster = configure_cluster(3);
    (0..2).for_each(|at| cluster.start_node(at));
    cluster.use_binary(released_binary());
    cluster.start_node(2);
    cluster.publish_until_acknowledged("t", "1");
    cluster.await_log_format(OLDEST_SERVED_FORMAT);
}

//! The files of the index are damaged while the node runs.

use std::time::{Duration, Instant};

use super::*;

/// Returns a node with a snapshot and two saved segments. The snapshot's spare copy is stored in a file if it exceeds
/// `max_spare_bytes`, and otherwise in memory.
fn node_with_snapshot(max_spare_bytes: usize) -> (Node, Model) {
    let (mut node, mut model) = with_saved_segments(4);
    Arc::get_mut(&mut node.index)
        .expect("the only handle")
        .max_spare_bytes = max_spare_bytes;
    node.commit(&model.cut(1).expect("two segments to delete"));
    node.do_jobs(usize::MAX);
    (node, model)
}

fn index_files(node: &Node) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = node.disk.contents();
    files.retain(|path, bytes| path.starts_with("/index") && !bytes.is_empty());
    files
}

fn scrub(node: &Node) -> Vec<PathBuf> {
    node.index.scrub_cut().expect("an intact copy");
    for segment in node.state.index.segments() {
        node.index
            .scrub_segment(segment.first_index)
            .expect("an intact log");
    }
    node.index
        .take_repairs()
        .into_iter()
        .map(|(path, _)| path)
        .collect()
}

#[test]
fn every_damage_of_every_file_is_repaired_and_reported() {
    for (max_spare_bytes, count) in [(usize::MAX, 3), (0, 4)] {
        let (node, model) = node_with_snapshot(max_spare_bytes);
        assert_eq!((index_files(&node).len(), scrub(&node)), (count, Vec::new()));
        for path in index_files(&node).into_keys() {
            for way in 0..5 {
                let bytes = index_files(&node).remove(&path).expect("the file is back");
                match way {
                    0 => node.disk.remove(&path),
                    1 => node.disk.put(&path, bytes[..bytes.len() - 1].to_vec()),
                    _ => node.disk.flip_byte(&path, (bytes.len() - 1) * (way - 2) / 2),
                }
                assert_eq!((scrub(&node), scrub(&node)), (vec![path.clone()], Vec::new()));
            }
        }
        assert_matches_model(&node.restart(), &model);
    }
}

#[test]
fn a_cut_that_meets_damage_first_succeeds() {
    for max_spare_bytes in [usize::MAX, 0] {
        let (mut node, mut model) = node_with_snapshot(max_spare_bytes);
        for path in index_files(&node)
            .into_keys()
            .filter(|path| !path.ends_with(cut_file::SPARE_FILE_NAME))
        {
            node.disk.flip_byte(&path, 20);
        }
        node.commit(&model.cut(1).expect("two segments to delete"));
        node.do_jobs(usize::MAX);
        assert_matches_model(&node.restart(), &model);
    }
}

#[test]
fn only_the_wanted_ids_of_a_snapshot_are_loaded_and_never_damaged_ones() {
    let (node, _) = node_with_snapshot(0);
    let (_, bytes) = node.index.snapshot_file().unwrap().expect("a snapshot");
    let ids = Snapshot::decode(&bytes).unwrap().ids;
    assert!(ids.len() > 2);
    assert_eq!(node.index.snapshot_ids(2).unwrap(), ids[ids.len() - 2..]);
    assert_eq!(node.index.snapshot_ids(usize::MAX).unwrap(), ids);
    node.disk.flip_byte(&node.index.cut_path(), bytes.len() - 10);
    assert!(
        node.index
            .snapshot_ids(2)
            .unwrap()
            .ends_with(&ids[ids.len() - 2..])
    );
}

#[test]
fn known_damage_of_a_locator_does_not_wake_its_readers_again() {
    let (node, _) = with_saved_segments(1);
    let coverage = Coverage {
        first_index: 0,
        last_index: 1,
        last_position: 0,
        log_hash: 0,
        applied: node.state.applied.expect("a position"),
        log_bytes: 0,
        has_copies: false,
    };
    (node.index.replace_locators(&[], Locator::empty(&coverage))).unwrap();
    let locator = node.index.locators.current().intact[0].clone();
    let mut changes = node.index.locators.watch();
    for is_news in [true, false] {
        node.index.report_damaged_locator(&locator, &Damage::Foreign);
        assert_eq!(changes.borrow_and_update().has_changed(), is_news);
    }
}

#[test]
fn a_start_uses_the_spare_file() {
    let (node, model) = node_with_snapshot(0);
    node.disk.remove(&node.index.cut_path());
    let node = node.restart();
    assert_matches_model(&node, &model);
    assert_eq!(scrub(&node), [node.index.cut_path()]);
}

#[test]
fn without_an_intact_copy_nothing_is_sent_until_another_node_helps() {
    let (node, model) = node_with_snapshot(0);
    let (checkpoint, intact) = node.index.snapshot_file().unwrap().expect("a snapshot");
    for name in [CUT_SNAPSHOT_FILE, cut_file::SPARE_FILE_NAME] {
        node.disk.flip_byte(&Path::new("/index").join(name), 20);
    }
    assert!(is_lost_snapshot(&node.index.snapshot_file().unwrap_err()) && node.index.is_cut_lost());
    assert!(is_lost_snapshot(&node.index.scrub_cut().unwrap_err()));
    let last = checkpoint.applied.expect("a position").index;
    assert!(!node.index.replace_lost_cut(intact.clone(), last - 1).unwrap());
    assert!(node.index.replace_lost_cut(intact, last).unwrap() && !node.index.is_cut_lost());
    assert_matches_model(&node.restart(), &model);
}

/// The repair of an old segment can take minutes, for which new segments must not wait.
#[test]
fn a_repair_reads_the_log_without_the_lock_of_the_writer() {
    let (node, model) = with_saved_segments(4);
    let first = node.state.index.segments().last().expect("a segment").first_index;
    node.disk
        .remove(&Path::new("/index").join(segment_file_name(first)));
    let read_bytes = node.disk.counts().read_bytes;
    let (index, deadline) = (&node.index, Instant::now() + Duration::from_secs(20));
    std::thread::scope(|scope| {
        let _writing = index.writing.lock();
        scope.spawn(|| index.scrub_segment(first).expect("an intact log"));
        while node.disk.counts().read_bytes == read_bytes {
            assert!(Instant::now() < deadline, "the repair waits for the lock");
            std::thread::yield_now();
        }
    });
    assert_eq!(node.index.take_repairs().len(), 1);
    assert_matches_model(&node.restart(), &model);
}

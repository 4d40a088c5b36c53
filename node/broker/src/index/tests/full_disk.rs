//! The index on a full disk.

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::*;

/// Regression test: a node with a full disk and many unsaved segments answered no requests.
#[tokio::test]
async fn a_full_disk_raises_the_limit_of_unsaved_segments() {
    let mut model = Model::new();
    let mut node = Node::open(MemoryDisk::new());
    add_unsaved_segments(&mut node, &mut model, 8);
    node.disk.set_free_bytes(Some(0));
    let Node {
        disk,
        state,
        index,
        log: _log,
        writer: _writer,
    } = node;
    assert!(
        !index.may_apply_more(&state),
        "applying waits while the disk is only slow"
    );
    let state = Arc::new(RwLock::new(state));
    let (work, done) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let writer = IndexWriter {
        state: state.clone(),
        index: index.clone(),
        work: work.clone(),
        done: done.clone(),
        flushed: watch::Sender::new(Some(u64::MAX)).subscribe(),
        cut: watch::Sender::new(None),
    };
    let stop = CancellationToken::new();
    let running = tokio::spawn(writer.run(stop.clone()));
    let until = async |reached: &dyn Fn(&State) -> bool| {
        loop {
            let moved = done.notified();
            if reached(&state.read()) {
                return;
            }
            moved.await;
        }
    };
    until(&|state| index.may_apply_more(state)).await;
    assert_eq!(state.read().index.jobs().0, 8);

    disk.set_free_bytes(None);
    until(&|state| state.index.jobs().0 == 0).await;
    stop.cancel();
    running.await.expect("no panic").expect("a full disk is no error");
}

/// Regression test: on a full disk, retention could not write its snapshot, so it deleted nothing and the disk stayed
/// full.
#[test]
fn retention_works_on_a_full_disk() {
    let (mut node, mut model) = with_saved_segments(3);
    add_unsaved_segments(&mut node, &mut model, 6);
    for segments in [1, 2] {
        // This retention run deletes both kinds of segments: those on disk, and those not saved yet.
        let entry = model.cut(segments).expect("enough segments");
        node.commit(&entry);
        node.disk.set_free_bytes(Some(0));
        node.do_jobs(1);
        assert_eq!(
            node.index
                .snapshot()
                .expect("the read succeeds")
                .expect("retention wrote a snapshot")
                .checkpoint
                .applied,
            model.state.upkeep.cut
        );
    }
    assert_eq!(
        node.index.saved_segments().expect("the directory can be listed"),
        [0; 0]
    );
    node.disk.set_free_bytes(None);
    node.do_jobs(usize::MAX);
    assert_matches_model(&node, &model);
    let node = node.restart();
    assert_matches_model(&node, &model);
}

/// Regression test: the snapshot had grown after the disk was full, so retention could not write it and never freed any
/// space.
#[test]
fn retention_works_if_the_disk_filled_up_before_the_last_segments_were_sealed() {
    let (mut node, mut model) = with_saved_segments(1);
    add_unsaved_segments(&mut node, &mut model, 4);
    node.index.request_snapshot_space(&node.state);
    node.index.reserve_expected().expect("enough disk space");
    add_unsaved_segments(&mut node, &mut model, 5);
    let entry = model.cut(4).expect("enough segments");
    node.commit(&entry);
    node.disk.set_free_bytes(Some(0));
    node.do_jobs(1);
    assert!(node.index.snapshot().expect("the read succeeds").is_some());
}

#[test]
fn a_restart_reserves_disk_space_for_the_next_snapshot() {
    let (node, mut model) = with_saved_segments(4);
    let mut node = node.restart();
    let entry = model.cut(2).expect("enough segments");
    node.commit(&entry);
    node.disk.set_free_bytes(Some(0));
    node.do_jobs(usize::MAX);
    assert_matches_model(&node, &model);
}

#[test]
fn a_failed_write_does_not_change_the_files() {
    let (mut node, mut model) = with_saved_segments(1);
    add_unsaved_segments(&mut node, &mut model, 2);
    let Some(IndexFileJob::Save(segment)) = node.state.index.jobs().1.cloned() else {
        panic!("the second segment should be unsaved");
    };
    node.index.reserve_for_install(4_096).expect("enough disk space");
    node.disk.set_free_bytes(Some(100));
    let before = node.disk.contents();
    let error = node.index.save(&segment).expect_err("the disk is full");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(node.disk.contents(), before);
    let error = node
        .index
        .reserve_for_install(1 << 20)
        .expect_err("the disk is full");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(node.disk.contents(), before);
    node.disk.set_free_bytes(Some(0));
    node.index
        .reserve_for_install(4_096)
        .expect("the space is reserved already");
}

//! Tests that an unsaved index segment is ignored after the node has installed a newer snapshot.

use super::*;

/// Returns a node that has installed a snapshot, and an unsaved segment that is older than the snapshot.
fn with_outdated_segment() -> (Node, Model, Arc<SealedSegment>) {
    let (mut ahead, mut model) = with_saved_segments(2);
    let mut node = Node::open(MemoryDisk::new());
    for stored in ahead
        .log
        .read(0, u64::MAX, usize::MAX)
        .expect("the read succeeds")
    {
        node.commit(&Entry::decode(stored.bytes).expect("a valid entry"));
    }
    node.do_jobs(1);
    let Some(IndexFileJob::Save(held)) = node.state.index.jobs().1.cloned() else {
        panic!("the second segment should be unsaved");
    };
    // Before `ahead` writes its snapshot, publish so many messages that the ids of the first two segments leave the
    // dedup window.
    while model.state.index.segments().count() < 6 {
        let id = u8::try_from(model.next_index).expect("less than 256 entries");
        ahead.commit(&model.publish(&[(0, id, 0), (1, id, 1)]));
    }
    ahead.commit(&model.cut(5).expect("six segments"));
    ahead.do_jobs(usize::MAX);
    let snapshot = ahead
        .index
        .snapshot()
        .expect("the read succeeds")
        .expect("retention wrote a snapshot");
    let next = snapshot
        .checkpoint
        .applied
        .expect("a snapshot has a position")
        .index
        + 1;
    node.install(snapshot);
    let rest = ahead
        .log
        .read(next, u64::MAX, usize::MAX)
        .expect("the read succeeds");
    for stored in rest {
        node.commit(&Entry::decode(stored.bytes).expect("a valid entry"));
    }
    (node, model, held)
}

/// Deletes a segment, as retention does, and checks that the node still remembers the right message ids.
///
/// Regression test: the node forgot ids, and then stored a message twice.
fn check_ids_after_a_cut(mut node: Node, mut model: Model) {
    while model.state.index.segments().count() < 1 {
        let id = u8::try_from(model.next_index).expect("less than 256 entries");
        node.commit(&model.publish(&[(0, id, 0), (1, id, 1)]));
    }
    node.commit(&model.cut(0).expect("a segment"));
    node.do_jobs(usize::MAX);
    assert_matches_model(&node, &model);
    let node = node.restart();
    assert_matches_model(&node, &model);
}

#[test]
fn a_segment_from_before_the_snapshot_is_not_saved() {
    let (node, model, held) = with_outdated_segment();
    node.index.save(&held).expect("the segment is skipped");
    check_ids_after_a_cut(node, model);
}

#[test]
fn the_file_of_a_segment_from_before_the_snapshot_is_ignored() {
    let (node, model, held) = with_outdated_segment();
    node.index
        .write(&held, &mut Packer::default())
        .expect("the write succeeds");
    check_ids_after_a_cut(node, model);
}

#[test]
fn rebuilding_a_segment_ignores_files_from_before_the_snapshot() {
    let (mut node, mut model, held) = with_outdated_segment();
    while model.state.index.segments().count() < 1 {
        let id = u8::try_from(model.next_index).expect("less than 256 entries");
        node.commit(&model.publish(&[(0, id, 0), (1, id, 1)]));
    }
    node.do_jobs(usize::MAX);
    let first = model
        .state
        .index
        .segments()
        .next()
        .expect("a segment")
        .first_index;
    let path = Path::new("/index").join(segment_file_name(first));
    let sound = node.disk.contents()[&path].clone();
    node.index
        .write(&held, &mut Packer::default())
        .expect("the write succeeds");
    node.disk.flip_byte(&path, sound.len() - 1);
    node.index.tables(first).expect("the segment is rebuilt");
    assert_eq!(node.disk.contents()[&path], sound);
}

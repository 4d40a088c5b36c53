//! The file of a segment disappears while the node runs.

use super::*;

fn remove(node: &Node, first: u64) -> Vec<u8> {
    let path = Path::new("/index").join(segment_file_name(first));
    let bytes = node.disk.contents()[&path].clone();
    node.disk.remove(&path);
    bytes
}

/// Empties the cache, so that the next read needs the segment's file.
fn clear_cache(node: &Node) {
    for meta in node.state.index.segments() {
        node.index.cached_tables.remove(meta.first_index);
    }
}

#[test]
fn a_missing_segment_is_rebuilt_for_a_reader() {
    let (node, model) = with_saved_segments(4);
    let firsts: Vec<u64> = model
        .state
        .index
        .segments()
        .map(|segment| segment.first_index)
        .collect();
    for missing in [&firsts[..1], &firsts[2..3], &firsts[1..3], &firsts[..]] {
        let before: Vec<Vec<u8>> = missing.iter().map(|first| remove(&node, *first)).collect();
        clear_cache(&node);
        assert_matches_model(&node, &model);
        for (first, before) in missing.iter().zip(before) {
            assert_eq!(
                node.disk.contents()[&Path::new("/index").join(segment_file_name(*first))],
                before
            );
        }
    }
}

/// Regression test: when the file of a segment was missing, the node forgot the segment's message ids. So it stored
/// retries as new messages.
#[test]
fn a_missing_segment_is_rebuilt_for_a_snapshot() {
    for at in 0..3 {
        let (mut node, mut model) = with_saved_segments(4);
        let first = model
            .state
            .index
            .segments()
            .nth(at)
            .expect("four segments")
            .first_index;
        remove(&node, first);
        node.commit(&model.cut(2).expect("three segments to delete"));
        node.do_jobs(usize::MAX);
        assert_matches_model(&node, &model);
        let node = node.restart();
        assert_matches_model(&node, &model);
    }
}

#[test]
fn a_segment_that_retention_deleted_is_not_rebuilt() {
    let (mut node, mut model) = with_saved_segments(3);
    let firsts: Vec<u64> = model
        .state
        .index
        .segments()
        .map(|segment| segment.first_index)
        .collect();
    node.commit(&model.cut(1).expect("two segments to delete"));
    node.do_jobs(usize::MAX);
    for first in &firsts[..2] {
        let error = node
            .index
            .tables(*first)
            .expect_err("retention deleted the segment");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
    assert_eq!(
        node.index.saved_segments().expect("the directory can be listed"),
        firsts[2..]
    );
}

#[test]
fn a_segment_file_with_a_wrong_name_is_rebuilt() {
    let (node, model) = with_saved_segments(3);
    let firsts: Vec<u64> = model
        .state
        .index
        .segments()
        .map(|segment| segment.first_index)
        .collect();
    let other = remove(&node, firsts[1]);
    node.disk
        .put(&Path::new("/index").join(segment_file_name(firsts[2])), other);
    clear_cache(&node);
    assert_matches_model(&node, &model);
    let node = node.restart();
    assert_matches_model(&node, &model);
}

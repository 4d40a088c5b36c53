//! Tests a process that ends after it has renamed an index file, but before it has synced the directory.

use wiber_memory_disk::DiskOp;

use super::*;

/// Regression test: a node could not start after a power loss, because its newest snapshot was lost and the log entries
/// before the snapshot were already deleted.
#[test]
fn a_snapshot_that_a_start_has_read_survives_a_power_loss() {
    // The power loss destroys different unsynced changes in each round.
    for power_loss in 0..8 {
        let mut model = Model::new();
        let mut node = Node::open(MemoryDisk::new());
        // Leave the segments unsaved. Otherwise, the restarted node would sync the directory, which would hide the bug.
        add_unsaved_segments(&mut node, &mut model, 3);
        node.commit(&model.cut(1).expect("two segments to delete"));
        let Some(IndexFileJob::Cut {
            at,
            cut_entry,
            unsaved,
        }) = node.state.index.jobs().1.cloned()
        else {
            panic!("the first job should be the retention cut");
        };
        node.disk.fail_next(DiskOp::DirSync);
        node.index
            .cut_at(at, cut_entry, &unsaved)
            .expect_err("the sync of the directory fails");
        node.disk.end_process();
        let mut node = node.restart();
        // The restarted node runs retention again, which deletes the old log entries.
        node.do_jobs(1);
        assert_eq!(node.log.purged(), Some((at.term, at.index)));
        node.disk.crash(power_loss);
        assert_matches_model(&node.restart(), &model);
    }
}

//! The size limits of a recording file. A recorder stays within them, and a reader refuses a file that exceeds them.

/// Maximum size of the file's header, or of one block of frames, after decompression.
pub(super) const MAX_JSON_BYTES: usize = 4_000_000;
pub(super) const MAX_BLOCK_FRAMES: usize = 64;
/// Maximum number of frames. Ten minutes under load produce 12,000 frames.
pub(super) const MAX_FRAMES: usize = 20_000;
pub(super) const MAX_MOMENTS: usize = 1_000;
/// Maximum number of nodes in a recording. It is low because the cluster's health is assessed by trying every
/// combination of four failed nodes.
pub(super) const MAX_NODES: usize = 16;

//! `wiber-node`: one node of a Wiber cluster.

/// Replaces glibc's allocator, which gives each thread an arena that never shrinks below its peak. Snapshots are made
/// on changing threads, so with glibc the memory use would grow for hours.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    wiber_node::main(wiber_commit::commit!())
}

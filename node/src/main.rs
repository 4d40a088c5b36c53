//! `wiber-node`: one node of a Wiber cluster.

/// The allocator of glibc gives each thread an arena that keeps its peak. Snapshots are made on changing threads, so the
/// memory would grow for hours.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    wiber_node::main(wiber_commit::commit!())
}

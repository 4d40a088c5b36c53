//! `wiber-node`: one node of a Wiber cluster.

/// Replaces glibc's allocator. It gives each thread an arena that never shrinks below its peak size. Snapshots are
/// built on a different thread from time to time, so one arena after another would grow, and memory use would rise for
/// hours.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    wiber_node::main(wiber_commit::commit!())
}

//! `wiber-node`: one node of a Wiber cluster.

/// Replaces glibc's allocator, with which memory use would rise for hours. glibc gives each thread an arena that never
/// shrinks. Snapshots are not always built on the same thread, so one arena after another would grow.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    wiber_node::main(wiber_commit::commit!())
}

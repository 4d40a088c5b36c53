//! `wiber-gateway`: the gateway of a Wiber cluster, with its web page.

/// Unlike the allocator of glibc, mimalloc does not hold on to each thread's peak memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> impl std::process::Termination {
    wiber_gateway::main(wiber_commit::commit!())
}

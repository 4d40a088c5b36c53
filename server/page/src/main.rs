//! `wiber-gateway`: the gateway of a Wiber cluster, with its web page.

/// Uses mimalloc, because glibc's allocator keeps each thread's peak memory allocated.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> impl std::process::Termination {
    wiber_gateway::main(wiber_commit::commit!(), wiber_page::FILES)
}

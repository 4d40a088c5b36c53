//! `wiber-gateway`: the gateway of a Wiber cluster, with its web page.

/// Unlike the allocator of glibc, it returns the memory of many clients after they have left.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> impl std::process::Termination {
    wiber_gateway::main(wiber_commit::commit!())
}

//! `wiber-gateway`: the gateway of a Wiber cluster, with its web page.

fn main() -> impl std::process::Termination {
    wiber_gateway::main(wiber_commit::commit!())
}

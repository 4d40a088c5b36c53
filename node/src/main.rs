//! `wiber-node`: one node of a Wiber cluster.

fn main() -> std::process::ExitCode {
    wiber_node::main(wiber_commit::commit!())
}

//! `wiber`: the command-line client of a Wiber cluster.

fn main() -> std::process::ExitCode {
    wiber_cli::main(wiber_commit::commit!())
}

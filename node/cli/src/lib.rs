//! `wiber`, the command-line client of a Wiber cluster.
//!
//! Each command has a module of its own. A command prints its result on stdout and errors on stderr, one line each. The
//! exit code is 0 for success, 1 for a failure, 2 for a wrong command line or configuration, and 130 if Ctrl-C
//! interrupted the command. Commands that run until Ctrl-C, such as `sub`, then exit with 0.
//!
//! The public modules are for the measuring suite in `node/lab`.

pub mod admin;
mod backup;
pub mod bench;
mod bench_suite;
mod board;
mod certs;
mod chats;
mod clean;
mod cli;
mod clock;
mod completions;
mod declaration;
mod dm;
mod end;
pub mod exit;
mod format;
mod from_nats;
mod grid;
mod groups;
mod history;
mod interrupt;
mod job;
mod jobs;
mod listing;
mod members;
mod nodes;
mod output;
mod outside;
mod progress;
mod publish;
mod queues;
mod reload;
mod reply;
mod request;
mod restore;
mod rooms;
mod runtime;
mod schedules;
mod screen;
mod settings;
mod status;
mod sub;
mod switch_format;
mod token;
mod topic;
mod topics;
mod units;
mod up;
mod users;
mod watch;
mod when;
mod work;

use std::process::ExitCode;

use clap::CommandFactory as _;

/// Runs the program, which was built from `commit`.
pub fn main(commit: &str) -> ExitCode {
    wiber_panics::record("wiber");
    let args = match cli::parse(commit) {
        Ok(args) => args,
        Err(code) => return code,
    };
    let result = match args.command {
        cli::Command::Up(options) => return up::run(&options).unwrap_or_else(|error| exit::report(&error)),
        cli::Command::Pub(options) => publish::run(&options),
        cli::Command::Batch(options) => publish::batch::run(&options),
        cli::Command::Export(options) => publish::export::run(&options),
        cli::Command::Import(options) => publish::import::run(&options),
        cli::Command::Cancel(options) => topics::cancel::run(&options),
        cli::Command::Sub(options) => sub::run(&options),
        cli::Command::History(options) => history::run(&options),
        cli::Command::Dm(options) => dm::run(&options),
        cli::Command::Chats(options) => chats::run(&options),
        cli::Command::Rooms(options) => rooms::run(&options),
        cli::Command::Token(options) => token::run(&options),
        cli::Command::Users(options) => users::run(&options),
        cli::Command::Status(options) => status::run(&options),
        cli::Command::Topics(options) => topics::run(&options),
        cli::Command::Jobs(options) => jobs::run(&options),
        cli::Command::Queues(options) => queues::run(&options),
        cli::Command::Groups(options) => groups::run(&options),
        cli::Command::Schedules(options) => schedules::run(&options),
        cli::Command::Members(options) => members::run(&options),
        cli::Command::SwitchFormat(options) => switch_format::run(&options),
        cli::Command::Request(options) => request::run(&options),
        cli::Command::Reply(options) => reply::run(&options),
        cli::Command::Work(options) => work::run(&options),
        cli::Command::Backup(options) => backup::run(&options),
        cli::Command::Restore(options) => restore::run(&options),
        cli::Command::Clean(options) => clean::run(&options),
        cli::Command::Reload(options) => reload::run(&options),
        cli::Command::Certs(options) => certs::run(&options),
        cli::Command::Bench(options) => bench::run(&options),
        cli::Command::Clock(options) => clock::run(&options),
        cli::Command::Completions(options) => completions::run(&options, cli::Args::command()),
        cli::Command::BenchSuite(options) => return bench_suite::run(&options),
    };
    result.map_or_else(|error| exit::report(&error), |()| ExitCode::SUCCESS)
}

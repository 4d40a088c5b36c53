//! The command line: the list of commands, and error messages for wrong arguments.

mod help;
mod wildcards;
mod words;

use std::{ffi::OsString, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind};

use crate::{
    backup::BackupOptions,
    bench::BenchOptions,
    bench_suite::SuiteOptions,
    certs::CertsOptions,
    chats::ChatsOptions,
    clean::CleanOptions,
    clock::ClockOptions,
    completions::CompletionsOptions,
    dm::DmOptions,
    exit::{report_failure, report_usage_error},
    groups::GroupsOptions,
    history::HistoryOptions,
    jobs::JobsOptions,
    members::MembersOptions,
    publish::{PubOptions, batch::BatchOptions, export::ExportOptions, import::ImportOptions},
    queues::QueuesOptions,
    reload::ReloadOptions,
    reply::ReplyOptions,
    request::RequestOptions,
    restore::RestoreOptions,
    rooms::RoomsOptions,
    schedules::SchedulesOptions,
    status::StatusOptions,
    sub::SubOptions,
    switch_format::SwitchFormatOptions,
    token::TokenOptions,
    topics::{TopicsOptions, cancel::CancelOptions},
    up::UpOptions,
    users::UsersOptions,
    work::WorkOptions,
};

/// Command-line client for a Wiber cluster.
#[derive(Debug, Parser)]
#[command(
    name = "wiber",
    version,
    after_help = "Exit code: 0 if the command succeeded; 1 if it failed; 2 if the command line or the configuration is \
                      wrong; 130 if Ctrl-C interrupted it. up, sub, work, reply and --watch run until Ctrl-C and then exit with 0. \
                      For details and examples see the --help of each command."
)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster and its web page in this folder, until Ctrl-C
    Up(UpOptions),
    /// Publish a message, or each line of a file or of stdin
    Pub(PubOptions),
    /// Publish several messages to any topics, all or none
    Batch(BatchOptions),
    /// Take back a delayed message
    Cancel(CancelOptions),
    /// Subscribe to a topic or to a pattern of topics, and print the records
    Sub(SubOptions),
    /// Print the newest records of a topic, or the records from an offset or a time on
    History(HistoryOptions),
    /// Send, read and delete direct messages, or list a person's conversations
    Dm(DmOptions),
    /// List the rooms, add or remove participants, or send, read and delete a room's messages
    Rooms(RoomsOptions),
    /// Export and import conversations and rooms, change a person's settings for one, or report a message
    Chats(ChatsOptions),
    /// Print a token with which a user of an application connects
    Token(TokenOptions),
    /// Remove, block or erase a user of an application
    Users(UsersOptions),
    /// Print a topic or a pattern of topics as JSON lines, with their settings
    Export(ExportOptions),
    /// Store the output of `wiber export`, or copy the streams of a NATS server
    Import(ImportOptions),
    /// Show the status of every node
    Status(StatusOptions),
    /// List the topics, or create, show, configure, purge or delete one
    Topics(TopicsOptions),
    /// Run a command for each job of a queue or a topic
    Work(WorkOptions),
    /// Add, show, await, list, retry or cancel the jobs of a queue
    Jobs(JobsOptions),
    /// List the queues, or show, configure, pause, resume, purge or delete one
    Queues(QueuesOptions),
    /// List the consumer groups of topics, or configure, move, pause or delete one
    Groups(GroupsOptions),
    /// List the schedules, which add a job or a message at regular times; declare, pause, run or delete one
    Schedules(SchedulesOptions),
    /// List the members of the cluster, or add, remove or replace one
    Members(MembersOptions),
    /// Publish a request and print the reply
    Request(RequestOptions),
    /// Answer the requests on a topic
    Reply(ReplyOptions),
    /// Store a backup of the running cluster, once or continuously; list or verify one
    Backup(BackupOptions),
    /// Make a new cluster of a backup, or bring a topic or a queue back
    Restore(RestoreOptions),
    /// Switch the cluster to the newest log format, after an upgrade
    SwitchFormat(SwitchFormatOptions),
    /// Make everything that was deleted leave every node's disk
    Clean(CleanOptions),
    /// Make every node read its certificates, users and limits again
    Reload(ReloadOptions),
    /// Make certificates for the nodes, or a password for a user
    Certs(CertsOptions),
    /// Measure how fast the cluster stores messages
    Bench(BenchOptions),
    /// Show every node's clock, and its measurements of the other nodes' clocks
    Clock(ClockOptions),
    /// Generate shell completions
    Completions(CompletionsOptions),
    /// Measure a private cluster and check that it lost no record (`./dev bench`)
    #[command(hide = true, disable_help_flag = true)]
    BenchSuite(SuiteOptions),
}

/// Parses the command line. Returns an exit code if there is nothing left to do: after `--help`, `--version` or an
/// error, which is printed as one line.
pub(crate) fn parse(commit: &str) -> Result<Args, ExitCode> {
    let command = Args::command().version(wiber_protocol::version_line(commit));
    // This hidden option is for `./dev package`.
    if std::env::args_os().skip(1).eq(["--write-man-pages"]) {
        let written = clap_mangen::generate_to(command, ".");
        return Err(written.map_or_else(report_failure, |()| ExitCode::SUCCESS));
    }
    let words = words::prepare(Args::command(), std::env::args_os().collect()).map_err(report_usage_error)?;
    let parsed = (help::grouped(command).try_get_matches_from(&words))
        .inspect(wildcards::warn_of_literal_wildcards)
        .and_then(|matches| Args::from_arg_matches(&matches));
    let parsed = parsed.or_else(|error| reparse_as_listing(words, &error).ok_or(error));
    parsed.map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match error.print() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE,
        },
        _ => report_usage_error(usage_error(&error)),
    })
}

/// If an action lacks its argument, parses the command line again with the action's word as the name to list. For
/// example, `wiber topics show` lists the topic named `show`.
fn reparse_as_listing(mut words: Vec<OsString>, error: &clap::Error) -> Option<Args> {
    if error.kind() != ErrorKind::MissingRequiredArgument
        || !["topics", "groups", "queues"]
            .map(OsString::from)
            .contains(words.get(1)?)
    {
        return None;
    }
    let root = Args::command();
    let command = root.find_subcommand(&words[1])?;
    // For `groups seek`, `groups delete` and `queues set`, a missing argument stays an error.
    let is_action = |word: &OsString| {
        command.find_subcommand(word).is_some()
            && !(command.get_name() == "groups" && (word == "seek" || word == "delete"))
            && !(command.get_name() == "queues" && word == "set")
    };
    let name = words.remove(words.iter().position(is_action)?);
    let hint = if name == "jobs" {
        "listing the groups of the topic `jobs`; to list jobs, add the name of their queue or topic"
            .to_owned()
    } else {
        format!(
            "listing the topic `{0}`; to {0} a {1}, add its name",
            name.display(),
            command.get_name().trim_end_matches('s')
        )
    };
    words.extend(["--".into(), name]);
    let mut args = Args::try_parse_from(words).ok()?;
    match &mut args.command {
        Command::Queues(options) => options.is_bare_action = true,
        _ => crate::output::warn(&hint),
    }
    Some(args)
}

/// Returns the first paragraph of clap's error, which names the mistake. Leaves out the usage and the tips.
fn usage_error(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return "no command given (see --help)".to_owned();
    }
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    format!("{} (see --help)", first.trim_start_matches("error: "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::one_line;

    #[test]
    fn the_help_of_every_command_explains_its_exit_codes() {
        let check = |mut command: clap::Command| {
            let help = one_line(&command.render_help().to_string());
            let (_, codes) = help.split_once("Exit code: 0 ").expect(&help);
            assert!(codes.contains("; 1 ") && codes.contains("; 2 if "), "{help}");
            assert!(
                codes.contains("; 130 if ") || codes.starts_with("after Ctrl-C, "),
                "{help}"
            );
        };
        let mut commands = vec![Args::command()];
        while let Some(command) = commands.pop() {
            let visible = command.get_subcommands().filter(|inner| !inner.is_hide_set());
            commands.extend(visible.cloned());
            check(command);
        }
    }

    #[test]
    fn the_help_lists_each_command_under_one_subject() {
        let help = help::grouped(Args::command()).render_help().to_string();
        for command in Args::command().get_subcommands() {
            let rows = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(rows, usize::from(!command.is_hide_set()), "{command}: {help}");
        }
    }

    #[test]
    fn the_help_lists_options_under_their_headings() {
        for (command, option, heading) in [
            ("work", "--max-run ", "Options:"),
            ("work", "--from-start ", "Options for consumer groups:"),
            ("work", "--keep-done ", "Settings:"),
            ("work", "--paused ", "Other ways:"),
            ("queues set", "--rate ", "Settings:"),
            ("queues set", "--addr ", "Options for the connection:"),
            ("queues lane", "--paused ", "Settings:"),
        ] {
            let line = format!("wiber {command} --help");
            let help = Args::try_parse_from(line.split(' ')).unwrap_err().to_string();
            let section = help.split("\n\n").find(|section| section.starts_with(heading));
            assert!(
                section.is_some_and(|text| text.contains(option)),
                "{option}: {help}"
            );
        }
    }

    fn bench(words: &[&str]) -> Result<BenchOptions, String> {
        match Args::try_parse_from([&["wiber", "bench"], words].concat()) {
            Ok(Args {
                command: Command::Bench(options),
            }) => Ok(options),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(one_line(&usage_error(&error))),
        }
    }

    #[test]
    fn a_usage_error_is_one_line_that_names_the_mistake() {
        let check = |words: &[&str], expected: &str| assert_eq!(bench(words).unwrap_err(), expected);
        check(&["--colour"], "unexpected argument '--colour' found (see --help)");
        check(
            &["--size", "0"],
            "invalid value '0' for '--size <BYTES>': expected 1 to 8388608 bytes, such as 256, 16KB or 16KiB (see --help)",
        );
        check(
            &["--conns", "many"],
            "invalid value 'many' for '--conns <N>': invalid digit found in string (see --help)",
        );
        let nothing = Args::try_parse_from(["wiber"]).unwrap_err();
        assert_eq!(usage_error(&nothing), "no command given (see --help)");
    }
}

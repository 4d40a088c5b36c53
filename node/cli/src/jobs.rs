//! `wiber jobs`: adds, shows, awaits, lists, signals, retries and cancels the jobs of a queue, by their ids.

mod add;
mod children;
mod filter;
mod list;
pub(crate) mod queue;
mod show;
mod signal;
mod steer;
mod steps;
mod wait;

use clap::{Args, Subcommand};
use wiber_client::Steering;

use crate::{exit_codes, nodes::NodesOptions, topic};

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber jobs add mails ada@example.com --id welcome-7\n  wiber jobs show mails welcome-7\n  \
         wiber jobs mails --state dead\n  wiber jobs retry mails welcome-7\n  wiber jobs cancel mails --key ada\n\n",
        exit_codes!("if the command succeeded", "if not")
    )
)]
pub(crate) struct JobsOptions {
    #[command(subcommand)]
    action: Action,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// Add a job, or one for each line of a file or of stdin, and print the ids. Creates the queue if it is missing
    #[command(after_help = exit_codes!(
        "if every job is stored or is a duplicate",
        "if a job was refused, its outcome is unknown, or --wait got no result"
    ))]
    Add(Box<add::AddOptions>),
    /// Show a job with its data, attempts, errors, steps and result
    #[command(after_help = exit_codes!("if the job was found, in any state", "if not"))]
    Show(show::ShowOptions),
    /// List the children of a job with their states and results
    #[command(after_help = exit_codes!("if the children were listed, even none", "if the job or its join is unknown"))]
    Children(children::ChildrenOptions),
    /// Send a signal to a job. If the job does not wait for it yet, the signal is kept
    #[command(after_help = exit_codes!("if the job has the signal", "if the job is unknown or has refused it"))]
    Signal(signal::SignalOptions),
    /// Wait until jobs have ended, and print their results
    #[command(after_help = exit_codes!(
        "if all jobs are done",
        "if one is dead, cancelled, lost or unknown, or after --timeout"
    ))]
    Wait(wait::WaitOptions),
    /// List or search the jobs, newest first. The word `list` can be left out
    #[command(visible_alias = "search", after_help = exit_codes!("if the jobs were listed, even none", "if not"))]
    List(list::ListOptions),
    /// Run delayed and retrying jobs now, and dead ones again
    #[command(after_help = exit_codes!(
        "if the jobs will run or are running",
        "if a named job is unknown or cannot run again, or another job has the unique name of a dead one"
    ))]
    Retry(steer::SteerOptions),
    /// Cancel jobs. A running job is stopped, and a dead one is given up
    #[command(after_help = exit_codes!("if the jobs are cancelled", "if a named job is unknown, done or lost"))]
    Cancel {
        #[command(flatten)]
        chosen: steer::SteerOptions,
        /// Ask a Python worker with --processes to kill the handler's process. It needs ids
        #[arg(long, requires = "ids")]
        kill: bool,
    },
}

pub(crate) fn run(options: &JobsOptions) -> anyhow::Result<()> {
    match &options.action {
        Action::Add(add) => add.check()?,
        Action::List(list) => list.check()?,
        Action::Retry(chosen) | Action::Cancel { chosen, .. } => chosen.check()?,
        Action::Show(_) | Action::Children(_) | Action::Signal(_) | Action::Wait(_) => {}
    }
    options.nodes.run(async |nodes| {
        let nodes = topic::leader_first(nodes.to_vec()).await;
        let (client, is_json) = (&topic::long_running_client(nodes, &options.nodes), options.json);
        match &options.action {
            Action::Add(add) => Box::pin(add.run(client, is_json)).await,
            Action::Show(show) => show.run(client, is_json).await,
            Action::Children(children) => children.run(client, is_json).await,
            Action::Signal(signal) => signal.run(client, is_json).await,
            Action::Wait(wait) => wait.run(client, is_json).await,
            Action::List(list) => list.run(client, is_json).await,
            Action::Retry(chosen) => chosen.run(client, Steering::Retry, false, is_json).await,
            Action::Cancel { chosen, kill } => chosen.run(client, Steering::Cancel, *kill, is_json).await,
        }
    })
}

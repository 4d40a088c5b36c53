//! `wiber queues`: lists the queues with their job counts by state, or runs an action on one queue.

mod action;
mod texts;

use clap::{Args, Subcommand};
use wiber_client::{Client, GroupChanges, Queue, QueueHandle};
use wiber_protocol::pattern::Pattern;

use self::action::QueueAction;
use crate::{
    declaration::{changes, declare},
    exit::{one_line, usage_error},
    exit_codes,
    format::{escape_json_controls, zoned_time},
    grid::{Cell, Column},
    listing::Listing,
    nodes::NodesOptions,
    output::{print, warn},
    settings::{GroupValues, SETTINGS_HEADING, span_or_zero},
    topic,
};

#[derive(Clone, Debug, Args)]
#[command(
    disable_help_subcommand = true,
    after_help = concat!(
        "Examples:\n  wiber queues\n  wiber queues set mails --order key --keep-done 1d\n  wiber queues pause mails\n\n\
         `wiber jobs` adds, lists, retries and cancels jobs, and `wiber work` runs them.\n\n",
        exit_codes!("if the queues were listed", "if not")
    )
)]
pub(crate) struct QueuesOptions {
    #[command(subcommand)]
    action: Option<Action>,
    /// List only the queues that match this name or pattern, such as `mails.*`
    #[arg(value_parser = topic::pattern)]
    pattern: Option<String>,
    /// Whether `pattern` is really a subcommand whose queue argument is missing, as in `wiber queues show`.
    #[arg(skip)]
    pub(crate) is_bare_action: bool,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    nodes: NodesOptions,
}

#[derive(Clone, Debug, Subcommand)]
enum Action {
    /// List the queues with their jobs by state. The word `list` can be left out
    #[command(after_help = exit_codes!("if the queues were listed", "if not"))]
    List {
        /// List only the queues that match this name or pattern, such as `mails.*`
        #[arg(value_parser = topic::pattern)]
        pattern: Option<String>,
    },
    /// Create a queue, or change the given settings. A new queue has 10 attempts, a backoff from 1s to 1h, and a jitter of 0.25
    #[command(after_help = exit_codes!("if the queue exists", "if not"))]
    Set {
        /// The queue
        #[arg(value_parser = topic::queue_name)]
        name: String,
        #[command(flatten)]
        settings: GroupValues,
        /// Keep a done job for this long after its end [default: 1h]
        #[arg(long, value_name = "TIME", value_parser = span_or_zero, help_heading = SETTINGS_HEADING)]
        keep_done: Option<u64>,
    },
    #[command(flatten)]
    Existing(QueueAction),
}

const QUEUES: Listing<Queue> = Listing {
    noun: "queue",
    columns: &[
        Column::text("queue"),
        Column::number("workers"),
        Column::number("delayed"),
        Column::number("waiting"),
        Column::number("running"),
        Column::number("retrying"),
        Column::number("dead"),
        Column::number("done"),
        Column::number("cancelled"),
        Column::number("lost"),
        Column::text("paused"),
        Column::text("deferred until"),
        Column::number("sleeping"),
    ],
    row,
};

fn row(queue: &Queue) -> Vec<Cell> {
    let mut counts = queue.counts;
    counts.retrying = counts.retrying.saturating_sub(queue.sleeping);
    counts.cancelled += queue.cancelled_delayed;
    let counts = counts.by_state().map(|(_, count)| count);
    let numbers = [queue.workers, queue.scheduled].into_iter().chain(counts);
    let mut cells = vec![Cell::from_untrusted_text(&queue.name)];
    cells.extend(numbers.map(|number| Cell::new(number.to_string())));
    cells.push(Cell::yes_or_no(queue.settings.paused));
    cells.push(Cell::value_or_dash(queue.deferred_until_ms, zoned_time));
    cells.push(Cell::new(queue.sleeping.to_string()));
    cells
}

pub(crate) fn run(options: &QueuesOptions) -> anyhow::Result<()> {
    let declaration = match (&options.action, &options.pattern) {
        (Some(_), Some(word)) => {
            anyhow::bail!(usage_error(format!(
                "unexpected `{word}` before the action (see --help)"
            )))
        }
        (
            Some(Action::Set {
                name,
                settings,
                keep_done,
            }),
            None,
        ) => {
            settings
                .0
                .check()
                .map_err(|error| usage_error(topic::error_text(error)))?;
            Some((name, changes(name, GroupChanges::from(&settings.0), *keep_done)?))
        }
        (Some(Action::Existing(action)), None) => action.check().map(|()| None)?,
        (None | Some(Action::List { .. }), _) => None,
    };
    options.nodes.run(async |nodes| {
        let client = topic::client(topic::leader_first(nodes.to_vec()).await);
        match (declaration, &options.action) {
            (Some((name, changes)), _) => set(&client.queue(name).settings(changes), options.json).await,
            (_, Some(Action::Existing(action))) => Box::pin(action.run(&client, options.json)).await,
            _ => list(options, &client).await,
        }
    })
}

async fn set(queue: &QueueHandle, is_json: bool) -> anyhow::Result<()> {
    let queue = declare(queue).await?;
    let text = if is_json {
        escape_json_controls(&serde_json::to_string(&queue)?) + "\n"
    } else {
        let verb = if queue.created { "created" } else { "set" };
        format!(
            "{verb} {}: {}\n{}",
            one_line(&queue.name),
            texts::settings(&queue),
            texts::differences(&queue)
        )
    };
    print(&text).map(drop)
}

/// Returns the pattern of the queues to list. A subcommand without a queue argument is treated as a queue's name,
/// because scripts rely on that. For example, `wiber queues show` lists the queue named `show`.
fn listed_pattern<'a>(options: &'a QueuesOptions, queues: &[Queue]) -> Option<&'a str> {
    let exists = |name: &str| queues.iter().any(|queue| queue.name == name);
    match (&options.action, options.pattern.as_deref()) {
        (Some(Action::List { pattern: None }), _) if exists("list") => {
            warn("listing the queue `list`; `wiber queues` lists all");
            Some("list")
        }
        (Some(Action::List { pattern }), _) => pattern.as_deref(),
        (_, Some(word)) if options.is_bare_action => {
            let hint = format!("`wiber queues {word}` needs the name of a queue (see --help)");
            let outcome = if exists(word) {
                "listing the queue"
            } else {
                "no queue is named"
            };
            warn(&format!("{outcome} `{word}`; as an action, {hint}"));
            Some(word)
        }
        (_, pattern) => pattern,
    }
}

async fn list(options: &QueuesOptions, client: &Client) -> anyhow::Result<()> {
    let mut queues = client.queues().await?;
    if let Some(word) = listed_pattern(options, &queues) {
        let (pattern, has_queues) = (Pattern::new(word)?, !queues.is_empty());
        queues.retain(|queue| pattern.matches(&queue.name));
        if has_queues && queues.is_empty() && !options.json {
            return print(&format!("no queues match {}\n", one_line(word))).map(drop);
        }
    }
    // Put the rarely needed columns last, so that the other columns keep their positions for scripts.
    let needed = |queue: &Queue| {
        if queue.sleeping > 0 {
            2
        } else {
            usize::from(queue.deferred_until_ms.is_some())
        }
    };
    let count = QUEUES.columns.len() - 2 + queues.iter().map(needed).max().unwrap_or(0);
    Listing {
        columns: &QUEUES.columns[..count],
        ..QUEUES
    }
    .print(&queues, options.json)?;
    for queue in queues.iter().filter(|_| !options.json) {
        print(&texts::notes(queue))?;
    }
    Ok(())
}

//! `wiber reply`: answers each request on a topic. The reply is the output of a shell command, a fixed text, or the
//! request itself.
//!
//! `wiber reply` joins a consumer group. So several processes can share the requests, and if one process is killed, its
//! request is delivered to another process.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;

use wiber_client::{
    AckError, Client, DEFAULT_MAX_RUN, Detailed, GroupOptions, Lease, Member, MemberEvent, RecordDetails,
    ReplyError,
};
use wiber_protocol::config::NodeSpec;

use crate::{
    end::ShutdownSignals,
    exit::usage_error,
    exit_codes,
    job::{Failure, JobCommand},
    nodes::NodesOptions,
    output::warn,
    runtime,
    sub::ConnectionReport,
    topic,
};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = concat!(
        "Examples:\n  wiber reply shout --command 'tr a-z A-Z'\n  wiber reply ping pong\n  wiber reply echo --echo\n\n",
        exit_codes!("the normal way to stop it", "if the group was deleted or cannot be joined", goes_on)
    )
)]
pub(crate) struct ReplyOptions {
    /// The topic with the requests
    #[arg(value_parser = topic::topic_name)]
    topic: String,
    /// The reply to every request; several words are joined by spaces
    #[arg(required_unless_present_any = ["command", "echo"])]
    message: Vec<String>,
    /// Reply with the output of this shell command. The command reads the request from stdin; `WIBER_TOPIC` and `WIBER_ID` in its
    /// environment hold the topic and the request's id. Requests are handled one at a time, for up to an hour each. If the command fails, the request is
    /// not answered and will be delivered again
    #[arg(long, value_name = "COMMAND", conflicts_with = "message")]
    command: Option<String>,
    /// Reply with the request itself
    #[arg(long, conflicts_with_all = ["command", "message"])]
    echo: bool,
    /// The consumer group that shares the requests
    #[arg(long, default_value = "reply", value_parser = topic::group)]
    group: String,
    #[command(flatten)]
    nodes: NodesOptions,
}

pub(crate) fn run(options: &ReplyOptions) -> anyhow::Result<()> {
    ensure!(
        !topic::is_pattern(&options.topic),
        usage_error(topic::NO_GROUP_OF_PATTERN)
    );
    runtime::block_on(serve(options, options.nodes.resolve()?))
}

async fn serve(options: &ReplyOptions, nodes: Vec<NodeSpec>) -> anyhow::Result<()> {
    let mut end = ShutdownSignals::new().context("cannot wait for signals")?;
    let client = topic::long_running_client(topic::leader_first(nodes).await, &options.nodes);
    // Take only one request at a time, so that other members of the group get the other requests.
    let group = GroupOptions::new().max_in_flight(1);
    let mut member = client
        .join(&options.topic, &options.group, group)
        .map_err(|error| anyhow!(topic::error_text(error)))?;
    let mut connection = ConnectionReport::default();
    let in_shell =
        |text: &String| JobCommand::new(vec!["sh".into(), "-c".into(), text.into()], true, Duration::MAX);
    let command = options.command.as_ref().map(in_shell);
    while let Some(event) = end.run_until_signal(member.next_detailed()).await {
        let event = match event {
            Some(Detailed::Record(request)) => {
                match end
                    .run_until_signal(reply_and_acknowledge(
                        options,
                        command.as_ref(),
                        &client,
                        &member,
                        &request,
                    ))
                    .await
                {
                    Some(()) => continue,
                    None => break,
                }
            }
            Some(Detailed::Other(event)) => Some(event),
            Some(Detailed::Live) | None => None,
        };
        match event {
            Some(MemberEvent::Record(_)) => unreachable!("`Detailed::Other` contains no record"),
            Some(MemberEvent::Joined { node }) => connection.connected(&format!("connected to {node}")),
            Some(MemberEvent::Disconnected { reason }) => match member.restart() {
                Some(restart) => warn(&format!("{restart}; joining the group again")),
                None => connection.disconnected(&reason),
            },
            Some(MemberEvent::Skipped { first, last }) => {
                warn(&format!("retention already deleted offsets {first} to {last}"));
            }
            Some(MemberEvent::Ended { reason }) => bail!(reason),
            None => bail!("the group was deleted"),
        }
    }
    Ok(())
}

/// Stores the reply to a request, and then acknowledges the request. After a failure, the group delivers the request
/// again. A record that is not a request is acknowledged without a reply.
async fn reply_and_acknowledge(
    options: &ReplyOptions,
    command: Option<&JobCommand>,
    client: &Client,
    member: &Member,
    request: &RecordDetails,
) {
    let lease = member.handle().lease(request);
    // Confirm the lease on the request before running the command. If this process was frozen, the lease could have
    // expired, and another member could have run the command already.
    if let Some((lease, _)) = lease.as_ref().zip(command)
        && let Err(lost) = lease.confirm(Duration::MAX).await
    {
        return warn(&format!("offset {} is not answered: {lost}", request.offset));
    }
    let settled = async {
        let body = answer(options, command, request)
            .await
            .map_err(|error| format!("cannot answer offset {}: {error:#}", request.offset))?;
        match client.reply(request, body).await {
            Ok(_) | Err(ReplyError::NoRequest) => {}
            Err(error) => return Err(format!("cannot reply: {error}")),
        }
        match member.ack(request).await {
            // Treat `NotDelivered` as a success, because nothing is left to acknowledge. That error means that the
            // group's position was moved back, or that the group or the cluster was replaced.
            Ok(()) | Err(AckError::NotDelivered { .. }) => Ok(()),
            Err(error) => Err(format!("cannot acknowledge the request: {error}")),
        }
    };
    let settled = match &lease {
        Some(lease) => lease.during_at_most(DEFAULT_MAX_RUN, settled).await,
        None => settled.await,
    };
    let Err(why) = settled else { return };
    warn(&why);
    let Some(receipt) = lease.map(Lease::end) else {
        return member.nack(request).await;
    };
    if let Err(error) = client
        .group(&options.topic, &options.group)
        .nack(&receipt, None, Some(&why))
        .await
    {
        warn(&format!("cannot give back offset {}: {error}", request.offset));
    }
}

async fn answer(
    options: &ReplyOptions,
    command: Option<&JobCommand>,
    request: &RecordDetails,
) -> anyhow::Result<Bytes> {
    match command {
        Some(command) => match command.run(request).await {
            Ok(stdout) => Ok(stdout.into()),
            Err(
                Failure::OfJob(text, _)
                | Failure::Temporary(text)
                | Failure::TooLarge(text)
                | Failure::OfWorker(text),
            ) => {
                bail!(
                    "the command failed: {}",
                    wiber_protocol::work::stored_error(&text)
                )
            }
        },
        None if options.echo => Ok(request.body()?.into()),
        None => Ok(options.message.join(" ").into()),
    }
}

//! Functions that several commands use to parse names and to create the client.

use std::time::Duration;

use tokio::time::sleep;
use wiber_client::{Client, ClientOptions};
use wiber_protocol::{
    config::{ClusterConfig, Limits, NodeSpec, Retention},
    line::{LineError, check_group, check_id, check_key, check_pattern, check_topic},
    pattern::Pattern,
    status::{NodeStatus, Role},
};

use crate::{
    board::{self, NodeAnswer, StatusBoard},
    nodes::NodesOptions,
};

pub(crate) fn topic_name(text: &str) -> Result<String, String> {
    check_topic(text).map_err(error_text)?;
    Ok(text.to_owned())
}

pub(crate) fn queue_name(text: &str) -> Result<String, String> {
    topic_name(text).map_err(|error| error.replacen("a topic", "a name", 1))
}

/// Parses a topic name or a pattern of topics.
pub(crate) fn pattern(text: &str) -> Result<String, String> {
    check_pattern(text).map_err(error_text)?;
    Ok(text.to_owned())
}

pub(crate) fn group(text: &str) -> Result<String, String> {
    check_group(text).map_err(error_text)?;
    Ok(text.to_owned())
}

pub(crate) fn key(text: &str) -> Result<String, String> {
    check_key(text).map_err(error_text)?;
    Ok(text.to_owned())
}

/// Parses the name of a job or a worker, or a version.
pub(crate) fn name(text: &str) -> Result<String, String> {
    wiber_protocol::line::check_name(text).map_err(error_text)?;
    Ok(text.to_owned())
}

pub(crate) fn id(text: &str) -> Result<String, String> {
    check_id(text).map_err(error_text)?;
    Ok(text.to_owned())
}

/// Whether `text` is a pattern that can match several topics.
pub(crate) fn is_pattern(text: &str) -> bool {
    Pattern::new(text).is_ok_and(|pattern| !pattern.is_literal())
}

/// The error message if a consumer group is requested for a pattern of topics.
pub(crate) const NO_GROUP_OF_PATTERN: &str = "a consumer group needs a single topic, not a pattern";

/// Returns the protocol's error message without its `ERR usage: ` prefix.
pub(crate) fn error_text(error: LineError) -> String {
    error.to_string().trim_start_matches("ERR usage: ").to_owned()
}

/// Timeout for a read. It covers the attempts at all nodes together.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval at which a running command reads the configuration file again.
const CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Warns if `topic` still has delayed messages after a purge or a cancellation. Prints nothing if the user lacks the
/// right to list them.
pub(crate) async fn warn_of_delayed(client: &Client, topic: &str) {
    if client
        .delayed(topic, None, 1)
        .await
        .is_ok_and(|delayed| !delayed.is_empty())
    {
        crate::output::warn(&format!(
            "delayed messages stay: `wiber topics delayed {topic}` lists them, and `wiber cancel` deletes one"
        ));
    }
}

pub(crate) fn client(nodes: Vec<NodeSpec>) -> Client {
    let config = ClusterConfig {
        nodes,
        retention: Retention::default(),
        limits: Limits::default(),
    };
    let options = ClientOptions {
        read_timeout: READ_TIMEOUT,
        ..ClientOptions::default()
    };
    Client::new_secure(&config, options, wiber_net::login::connector())
}

/// Creates the client for a long-running command. The client switches to the new node list when the configuration file
/// changes, and also discovers further members from the cluster.
pub(crate) fn long_running_client(nodes: Vec<NodeSpec>, options: &NodesOptions) -> Client {
    let client = client(nodes.clone());
    // Let the client library check the cluster id, too. The command's own check at startup proves nothing if the nodes
    // were down at that time.
    if let Some(expected) = options.expected_cluster() {
        client.expect_cluster(&expected);
    }
    tokio::spawn(follow_config_changes(client.clone(), nodes, options.clone()));
    client
}

async fn follow_config_changes(client: Client, mut given: Vec<NodeSpec>, options: NodesOptions) {
    loop {
        // Ignore the error: if no node answers, the command's own requests report that.
        drop(client.discover().await);
        let differs = |nodes: &Vec<NodeSpec>| {
            nodes.len() != given.len() || nodes.iter().any(|node| !given.contains(node))
        };
        given = loop {
            sleep(CONFIG_CHECK_INTERVAL).await;
            if let Some(nodes) = options.read_again().await.filter(differs) {
                break nodes;
            }
        };
        client.set_nodes(&given);
    }
}

/// Puts the leader first in the list, so that the client asks it first. A follower's answer to `PUB` does not contain
/// the record's offset.
pub(crate) async fn leader_first(mut nodes: Vec<NodeSpec>) -> Vec<NodeSpec> {
    let mut board = StatusBoard::<NodeStatus>::new(nodes.clone(), false);
    let leads = |status: &NodeStatus| status.role == Role::Leader;
    board.refresh_until(board::ALL_NODES_TIMEOUT, leads).await;
    let is_leader = |answer: &NodeAnswer<NodeStatus>| answer.result.as_ref().is_ok_and(leads);
    if let Some(at) = board.nodes().iter().position(is_leader) {
        nodes[..=at].rotate_right(1);
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_topic_name_is_rejected_with_an_explanation() {
        assert_eq!(topic_name("lobby").unwrap(), "lobby");
        let error = topic_name("two words").unwrap_err();
        assert!(error.starts_with("a topic has 1 to 249 bytes"), "{error}");
        let error = queue_name("two words").unwrap_err();
        assert!(error.starts_with("a name has 1 to 249 bytes"), "{error}");
    }
}

//! Asks all nodes for their status at the same time, and keeps the latest answer of each node.

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};
use wiber_net::admin::{self, StatusCode};
use wiber_protocol::{
    config::NodeSpec,
    status::{MemberList, NodeStatus},
};

/// Timeout for asking one node for its status, including the DNS lookup. A healthy node answers within a few
/// milliseconds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for two rounds of status requests. The first round asks all known nodes, and the second asks any additional
/// members that the answers list. The timeout is longer than two [`STATUS_TIMEOUT`]s, so every request ends before it.
pub(crate) const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(3);

/// The fields of a node's `/status` document that a command needs.
pub(crate) trait StatusDocument: DeserializeOwned + Send + 'static {
    /// The name that the node reports for itself.
    fn id(&self) -> &str;

    /// Returns the newest membership that any of the nodes reports. Returns `None` if the command does not need the
    /// membership.
    fn newest_members(_: &[&Self]) -> Option<MemberList> {
        None
    }
}

impl StatusDocument for NodeStatus {
    fn id(&self) -> &str {
        &self.id
    }

    fn newest_members(statuses: &[&Self]) -> Option<MemberList> {
        MemberList::newest(statuses, &[])
    }
}

/// The result of asking a node for its status.
#[derive(Clone, Debug)]
pub(crate) struct NodeAnswer<T> {
    pub(crate) id: String,
    pub(crate) spec: NodeSpec,
    /// The node's status, or a few words about why it is unknown.
    pub(crate) result: Result<T, String>,
}

/// Asks all nodes for their status, and keeps the latest answer of each.
pub(crate) struct StatusBoard<T> {
    /// Whether the nodes come from a configuration file. If so, each node must report the same name as in the file, and
    /// the board also asks the members that the file does not list.
    is_configured: bool,
    latest: Vec<NodeAnswer<T>>,
    /// The requests in flight, at most one for each node.
    requests: JoinSet<(usize, NodeAnswer<T>)>,
    /// For each node, whether a request is in flight.
    is_asked: Vec<bool>,
}

impl<T: StatusDocument> StatusBoard<T> {
    pub(crate) fn new(specs: Vec<NodeSpec>, is_configured: bool) -> Self {
        let mut board = Self {
            latest: Vec::new(),
            is_asked: Vec::new(),
            requests: JoinSet::new(),
            is_configured,
        };
        for spec in specs {
            board.add(spec);
        }
        board
    }

    fn add(&mut self, spec: NodeSpec) {
        self.latest.push(NodeAnswer {
            id: spec.id.clone(),
            spec,
            result: Err("no answer yet".to_owned()),
        });
        self.is_asked.push(false);
    }

    /// Adds the cluster members that the configuration does not list. Skips a member without an address, because nodes
    /// of older versions do not report addresses.
    fn add_members(&mut self) {
        let statuses: Vec<&T> = self
            .latest
            .iter()
            .filter_map(|node| node.result.as_ref().ok())
            .collect();
        let members = T::newest_members(&statuses).filter(|_| self.is_configured);
        for member in members.unwrap_or_default().0 {
            if !member.host.is_empty() && self.latest.iter().all(|node| node.spec.id != member.id) {
                self.add(NodeSpec {
                    id: member.id,
                    host: member.host,
                    port: member.port,
                });
            }
        }
    }

    /// The latest answers, in the order of the configuration. Members that are not in the configuration come last.
    pub(crate) fn nodes(&self) -> &[NodeAnswer<T>] {
        &self.latest
    }

    /// Asks every node for its status again, and waits up to `within` for the answers. Answers that arrive later are
    /// processed by the next call.
    pub(crate) async fn refresh(&mut self, within: Duration) {
        self.refresh_until(within, |_| false).await;
    }

    /// Like [`Self::refresh`], but also returns as soon as an answer satisfies `enough`.
    pub(crate) async fn refresh_until(&mut self, within: Duration, enough: impl Fn(&T) -> bool) {
        let until = Instant::now() + within;
        let mut asked = 0;
        while asked < self.latest.len() {
            for (at, node) in self.latest.iter().enumerate().skip(asked) {
                if !std::mem::replace(&mut self.is_asked[at], true) {
                    self.requests
                        .spawn(ask_node(at, node.spec.clone(), self.is_configured));
                }
            }
            asked = self.latest.len();
            while let Ok(Some(done)) = timeout_at(until, self.requests.join_next()).await {
                let (at, node) = done.expect("asking neither panics nor is cancelled");
                self.is_asked[at] = false;
                let is_enough = node.result.as_ref().is_ok_and(&enough);
                self.latest[at] = node;
                if is_enough {
                    return;
                }
            }
            self.add_members();
        }
    }
}

async fn ask_node<T: StatusDocument>(at: usize, spec: NodeSpec, check_id: bool) -> (usize, NodeAnswer<T>) {
    let (id, result) = match request_status::<T>(&spec).await {
        Ok(status) if check_id && status.id() != spec.id => {
            let reason = format!("the node at this address is `{}`", status.id());
            (spec.id.clone(), Err(reason))
        }
        Ok(status) => (status.id().to_owned(), Ok(status)),
        Err(reason) => (spec.id.clone(), Err(reason)),
    };
    (at, NodeAnswer { id, spec, result })
}

async fn request_status<T: StatusDocument>(spec: &NodeSpec) -> Result<T, String> {
    let answer = admin::fetch(spec, admin::get("/status"), STATUS_TIMEOUT).await;
    match answer.map_err(|error| error.to_string())? {
        (StatusCode::OK, body) => {
            serde_json::from_slice(&body).map_err(|error| format!("cannot read its status: {error}"))
        }
        (code, _) => Err(format!("HTTP {}", code.as_u16())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[derive(Clone, Debug, serde::Deserialize)]
    struct Name {
        id: String,
    }

    impl StatusDocument for Name {
        fn id(&self) -> &str {
            &self.id
        }
    }

    #[tokio::test]
    async fn a_slow_node_does_not_delay_a_refresh_and_is_not_asked_twice() {
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let spec = NodeSpec {
            id: "n1".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: listener.local_addr().unwrap().port() - 100,
        };
        let mut board = StatusBoard::<Name>::new(vec![spec], true);
        let error = |board: &StatusBoard<Name>| board.nodes()[0].result.clone().unwrap_err();
        for _ in 0..3 {
            board.refresh(Duration::from_millis(10)).await;
            assert_eq!(error(&board), "no answer yet");
        }
        board.refresh(ALL_NODES_TIMEOUT).await;
        assert_eq!(error(&board), "connected, but no response within 1 s");
        listener.accept().await.unwrap();
        let again = timeout_at(Instant::now() + Duration::from_millis(50), listener.accept()).await;
        assert!(again.is_err(), "asked again before it had answered");
    }

    #[tokio::test]
    async fn a_refresh_ends_as_soon_as_one_answer_is_enough() {
        let silent = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let answering = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let spec = |id: &str, listener: &tokio::net::TcpListener| NodeSpec {
            id: id.to_owned(),
            host: "127.0.0.1".to_owned(),
            port: listener.local_addr().unwrap().port() - 100,
        };
        let specs = vec![spec("n1", &silent), spec("n2", &answering)];
        tokio::spawn(async move {
            let (mut stream, _) = answering.accept().await.unwrap();
            // Read the request first. Closing a socket with unread data would reset the connection, and the answer
            // would be lost.
            stream.read_buf(&mut Vec::with_capacity(4096)).await.unwrap();
            let answer = b"HTTP/1.1 200 OK\r\n\r\n{\"id\":\"n2\"}";
            stream.write_all(answer).await.unwrap();
        });
        let mut board = StatusBoard::<Name>::new(specs, true);
        board
            .refresh_until(Duration::from_mins(1), |name| name.id == "n2")
            .await;
        assert_eq!(board.nodes()[0].result.as_ref().unwrap_err(), "no answer yet");
        assert_eq!(board.nodes()[1].result.as_ref().unwrap().id, "n2");
    }
}

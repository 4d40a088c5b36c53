//! Chooses the events that get a step in a replay, and their words.

use wiber_api::{
    goals::SuspicionSample,
    injected,
    stage::{Hop, SUSPICION_THRESHOLD},
    view::NodeView,
    words::{group_digits, join_with_and},
};
use wiber_app::timeline::tell::arrow_word;
use wiber_protocol::{
    event::{EventKind, Leg, RpcKind, TraceEvent},
    status::{Fault, FaultKind, Role},
};

use crate::trace::message::is_acknowledgement;

/// The words of a step. Several nodes can share it: then their names stand between `before` and `after`.
pub(super) struct Telling {
    before: String,
    /// The rest of the sentence, for one name and for several.
    after: [String; 2],
    pub(super) explanation: &'static str,
    pub(super) hop: Option<Hop>,
}

impl Telling {
    /// Describes what a node does. `verb` has the form for one node and for several.
    fn of_node(verb: [&str; 2], rest: &str, explanation: &'static str) -> Self {
        Self {
            before: String::new(),
            after: verb.map(|verb| format!(" {verb}{rest}.")),
            explanation,
            hop: None,
        }
    }

    /// Describes a request. Its receivers complete the sentence.
    fn of_request(hop: Hop, words: &str, rest: &str, explanation: &'static str) -> Self {
        Self {
            before: format!("{} {words} ", hop.from),
            after: [(); 2].map(|()| format!("{rest}.")),
            explanation,
            hop: Some(hop),
        }
    }

    fn with_hop(self, hop: Hop) -> Self {
        Self {
            hop: Some(hop),
            ..self
        }
    }

    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.before, &self.after) == (&other.before, &other.after)
    }

    /// Returns the name that this event adds to the sentence. `node` has recorded the event.
    pub(super) fn varying_name(&self, node: &str) -> String {
        let receiver = self.hop.as_ref().filter(|_| !self.before.is_empty());
        receiver.map_or(node, |hop| &hop.to).to_owned()
    }

    pub(super) fn sentence(&self, names: &[String]) -> String {
        let after = &self.after[usize::from(names.len() > 1)];
        format!("{}{}{after}", self.before, join_with_and(names))
    }
}

const COPIES: &str =
    "The leader copies each new entry to all followers, while it writes the entry to its own disk.";
const SEARCHES: &str = "A new leader does not know how far a follower’s log matches its own. So it sends older entries, which the follower may have already.";
const COMMITS: &str =
    "A majority has it on disk. Any later leader needs the vote of one of these nodes, so it is safe.";

fn sent(event: &TraceEvent) -> Option<(RpcKind, Leg, &str)> {
    let rpc = event.rpc.as_ref().filter(|_| event.kind == EventKind::Send)?;
    Some((rpc.kind, rpc.leg, event.peer.as_deref()?))
}

fn entries(event: &TraceEvent) -> Option<String> {
    let (first, last) = event.first_index.zip(event.log_index)?;
    Some(if first < last {
        format!("entries {} to {}", group_digits(first), group_digits(last))
    } else {
        format!("entry {}", group_digits(last))
    })
}

/// Describes an event on the way of the message in the entry `index`. `role` is that of the event's node.
pub(super) fn of_message(event: &TraceEvent, index: u64, role: Option<Role>) -> Option<Telling> {
    let (node, entry) = (&event.node, format!("entry {}", group_digits(index)));
    let hop = |to: &str, label: &str| Hop::new(node, to, label.to_owned(), false);
    Some(match (event.kind, sent(event)) {
        (EventKind::Publish, _) => Telling::of_node(
            ["takes", "take"],
            " the message from its publisher",
            "The publisher waits. It has no promise until it gets an OK.",
        ),
        (_, Some((RpcKind::Forward, Leg::Request, to))) => Telling::of_request(
            hop(to, "message"),
            "passes it to the leader,",
            "",
            "Only the leader decides where in the log a message goes.",
        ),
        (EventKind::Append, _) if role == Some(Role::Leader) => Telling::of_node(
            ["adds", "add"],
            &format!(" it to its log, as {entry}"),
            "The entry is only in memory. A crash could still lose it.",
        ),
        (_, Some((RpcKind::Append, Leg::Request, to))) => {
            Telling::of_request(hop(to, &entry), &format!("sends {entry} to"), "", COPIES)
        }
        (EventKind::Append, _) => Telling::of_node(
            ["has", "have"],
            " it in memory",
            "A follower answers only after its disk has stored the entry.",
        ),
        (EventKind::Flush, _) => Telling::of_node(
            ["has", "have"],
            " it on disk",
            "This copy survives a power cut. The message is safe once the leader knows of a majority of such copies.",
        ),
        (_, Some((RpcKind::Append, Leg::Response, to))) => Telling::of_node(
            ["tells", "tell"],
            &format!(" {to} that it is on disk"),
            "The leader counts the disks that have the entry, its own among them.",
        )
        .with_hop(hop(to, "on disk")),
        (EventKind::Commit, _) => Telling::of_node(["commits", "commit"], &format!(" {entry}"), COMMITS),
        (_, Some((RpcKind::Forward, Leg::Response, to))) => Telling::of_request(
            hop(to, "stored"),
            "tells",
            " that it is stored",
            "The answer takes the way by which the message came.",
        ),
        (EventKind::Deliver, _) if is_acknowledgement(event) => Telling::of_node(
            ["tells", "tell"],
            " the publisher OK",
            "From now on, the message survives the loss of any minority of the nodes.",
        ),
        (EventKind::Deliver, _) => Telling::of_node(
            ["sends", "send"],
            " it to a reader",
            "Readers get only committed messages, so they never see one that is lost later.",
        ),
        _ => return None,
    })
}

pub(super) fn of_role(event: &TraceEvent) -> Option<Telling> {
    let detail = event.detail_text().filter(|_| event.kind == EventKind::Role)?;
    let explanation = match detail.split(' ').next() {
        Some("asks") => "It begins a new term, and votes for itself.",
        Some("leads") => "No other node can win this term, because any two majorities share a node.",
        _ if detail.contains("no leader") => return None,
        _ => "A node follows the leader of the newest term that it hears of.",
    };
    Some(Telling::of_node([detail; 2], "", explanation))
}

/// Describes an event of an election, or the discarding of entries that follows one.
pub(super) fn of_election(event: &TraceEvent, nodes: &[NodeView]) -> Option<Telling> {
    let node = &event.node;
    let has_won = |id: &str| {
        nodes
            .iter()
            .any(|node| node.id == id && node.live_role() == Some(Role::Leader))
    };
    let ballot = |to: &str| {
        Some(Hop::new(
            node,
            to,
            arrow_word(event.rpc.as_ref()?, event.detail_text()).to_owned(),
            true,
        ))
    };
    Some(match (event.kind, sent(event)) {
        (_, Some((RpcKind::Vote, Leg::Request, to))) => Telling::of_request(
            ballot(to)?,
            "asks",
            " for a vote",
            "The request says where the candidate’s log ends.",
        ),
        // A vote that arrives after the result, for example over a healed link, decides nothing.
        (_, Some((RpcKind::Vote, Leg::Response, to))) if has_won(to) => return None,
        (_, Some((RpcKind::Vote, Leg::Response, to))) => {
            let hop = ballot(to).filter(|hop| hop.label == "yes")?;
            let why =
                "Each node has one vote in a term, and gives it only to a log that is not behind its own.";
            Telling::of_node(["votes", "vote"], &format!(" for {to}"), why).with_hop(hop)
        }
        (EventKind::Fault, _) => Telling::of_node(
            ["discards", "discard"],
            &format!(" {}", entries(event)?),
            "The leader’s log has other entries there. No publisher got an OK for the discarded ones.",
        ),
        _ => return of_role(event),
    })
}

/// Describes the copying or committing of entries. `role` is that of the event's node.
pub(super) fn of_replication(event: &TraceEvent, role: Option<Role>, nodes: &[NodeView]) -> Option<Telling> {
    let node = &event.node;
    let has_entry = |id: &str, index: Option<u64>| {
        let receiver = nodes.iter().find(|node| node.id == id);
        index.is_some() && index <= receiver.and_then(|node| Some(node.status.as_ref()?.commit_index))
    };
    Some(match (event.kind, sent(event)) {
        // The leader keeps retrying an unreachable follower, which changes nothing.
        (_, Some((_, _, to))) if is_unreachable(nodes, node, to) => return None,
        (_, Some((RpcKind::Append, Leg::Request, to))) if has_entry(to, event.log_index) => {
            Telling::of_request(
                Hop::of_entries(node, to, event.first_index?, event.log_index?),
                "searches for the end of the log of",
                "",
                SEARCHES,
            )
        }
        (_, Some((RpcKind::Append, Leg::Request, to))) => Telling::of_request(
            Hop::of_entries(node, to, event.first_index?, event.log_index?),
            &format!("sends {} to", entries(event)?),
            "",
            if has_entry(to, event.first_index) {
                SEARCHES
            } else {
                COPIES
            },
        ),
        (EventKind::Flush, _) if event.first_index < event.log_index => Telling::of_node(
            ["has", "have"],
            &format!(" {} on disk", entries(event)?),
            "One flush stores all entries that were waiting.",
        ),
        (EventKind::Commit, _) if role == Some(Role::Leader) => {
            Telling::of_node(["commits", "commit"], &format!(" {}", entries(event)?), COMMITS)
        }
        _ => return None,
    })
}

/// Returns whether the link from `from` to `to` is cut, or the process of `to` does not run.
pub(super) fn is_unreachable(nodes: &[NodeView], from: &str, to: &str) -> bool {
    let cut = Fault::new(FaultKind::Cut, from, Some(to), 1);
    nodes.iter().any(|node| {
        node.id == to && (node.frozen || !node.is_up()) || injected::faults_of(node).contains(&cut)
    })
}

pub(super) fn of_suspicion(sample: &SuspicionSample) -> Telling {
    let explanation = if sample.phi < SUSPICION_THRESHOLD {
        "φ says how unlikely it is that a healthy node stays silent for so long: one in 10 at φ 1, one in 100 at φ 2."
    } else {
        "φ has reached its threshold of 8, which is one chance in 100 million. Once three heartbeats are missing too, the node gives up its leader."
    };
    let rest = format!(" nothing from {}: φ is {:.1}", sample.peer, sample.phi);
    Telling::of_node(["hears", "hear"], &rest, explanation)
}

/// Describes the processes that have ended or begun between two frames, and the faults. Each text has its node.
pub(super) fn of_changes(before: &[NodeView], after: &[NodeView]) -> Vec<(String, Telling)> {
    let mut changes = Vec::new();
    for (old, new) in
        (after.iter()).filter_map(|new| Some((before.iter().find(|old| old.id == new.id)?, new)))
    {
        let (had, has) = (injected::faults_of(old), injected::faults_of(new));
        let only_in = |these: &[Fault], those: &[Fault]| {
            let found = these
                .iter()
                .filter(|one| !those.iter().any(|other| one.replaces(other)));
            found.cloned().collect::<Vec<_>>()
        };
        let healed = only_in(&had, &has)
            .into_iter()
            .filter(|_| new.is_up())
            .map(|fault| fault.healed());
        let mut tellings: Vec<_> = only_in(&has, &had)
            .into_iter()
            .chain(healed)
            .map(|fault| of_fault(&fault))
            .collect();
        tellings.extend(match (old.is_up(), new.is_up()) {
            (true, false)
                if old
                    .status
                    .as_ref()
                    .is_some_and(|status| old.process.pid() == Some(status.pid)) =>
            {
                Some(Telling::of_node(
                    ["ends", "end"],
                    "",
                    "Its memory is gone. Its disk keeps the log and the vote.",
                ))
            }
            (false, true) => Some(Telling::of_node(
                ["starts", "start"],
                " again",
                "It reads its log and its vote from its disk, and waits for a leader.",
            )),
            _ => None,
        });
        changes.extend(tellings.into_iter().map(|telling| (new.id.clone(), telling)));
    }
    changes
}

fn of_fault(fault: &Fault) -> Telling {
    let explanation = match (fault.kind, fault.amount) {
        (_, 0) => "The fault is healed.",
        (FaultKind::Freeze, _) => "Its connections stay open, so only its silence tells the others.",
        _ => "The nodes are not told. They notice only what no longer arrives in time.",
    };
    let text = injected::describe(fault);
    Telling {
        before: String::new(),
        after: [(); 2].map(|()| format!("{}.", &text[fault.node.len()..])),
        explanation,
        hop: None,
    }
}

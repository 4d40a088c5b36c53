//! Describes events and messages in words. Pure functions.

use wiber_api::words::{NBSP, age, as_float, count_with_noun, group_digits, millis};
use wiber_protocol::{
    event::{EventKind, Leg, RpcKind, RpcMessage, TraceEvent},
    status::Role,
};

/// Returns the label for the arrow of an RPC message. `detail` is the detail text of its send or receive.
pub fn arrow_word(rpc: &RpcMessage, detail: Option<&str>) -> &'static str {
    match (rpc.kind, rpc.leg) {
        (RpcKind::Vote | RpcKind::PreVote, Leg::Response) => vote_result(detail),
        (RpcKind::Vote, Leg::Request) => "vote?",
        (RpcKind::PreVote, Leg::Request) => "pre-vote?",
        (RpcKind::Append, Leg::Request) => "append",
        (RpcKind::Append | RpcKind::Snapshot | RpcKind::Transfer, Leg::Response) => "ack",
        (RpcKind::Heartbeat, Leg::Request) => "heartbeat",
        (RpcKind::Heartbeat, Leg::Response) => "heartbeat ack",
        (RpcKind::Probe, Leg::Request) => "probe",
        (RpcKind::Probe, Leg::Response) => "probe reply",
        (RpcKind::Join, Leg::Request) => "join?",
        (RpcKind::Join, Leg::Response) => "join reply",
        (RpcKind::Transfer, Leg::Request) => "lead now",
        (RpcKind::Snapshot, Leg::Request) => "snapshot",
        (RpcKind::Forward, Leg::Request) => "forward",
        (RpcKind::Forward, Leg::Response) => "stored",
        (RpcKind::ReadIndex, Leg::Request) => "read?",
        (RpcKind::ReadIndex, Leg::Response) => "read index",
        (RpcKind::Hello, _) => "hello",
        (RpcKind::History, _) => "history",
    }
}

fn vote_result(detail: Option<&str>) -> &'static str {
    let Some(detail) = detail else { return "answer" };
    let says = |words: &[&str]| {
        detail
            .split(|char: char| !char.is_alphanumeric())
            .any(|word| words.contains(&word))
    };
    // Refusals are checked first, because `not granted` also contains the word `granted`.
    if says(&["no", "not", "refused", "refuses", "denied", "rejected"]) {
        "no"
    } else if says(&["yes", "granted", "grants"]) {
        "yes"
    } else {
        "answer"
    }
}

/// Returns the name that an RPC kind has in the JSON of the events.
pub fn kind_name(kind: RpcKind) -> &'static str {
    match kind {
        RpcKind::Probe => "probe",
        RpcKind::Join => "join",
        RpcKind::Append => "append",
        RpcKind::Heartbeat => "heartbeat",
        RpcKind::Vote => "vote",
        RpcKind::PreVote => "pre_vote",
        RpcKind::Transfer => "transfer",
        RpcKind::Snapshot => "snapshot",
        RpcKind::Forward => "forward",
        RpcKind::ReadIndex => "read_index",
        RpcKind::Hello => "hello",
        RpcKind::History => "history",
    }
}

pub fn leg_name(leg: Leg) -> &'static str {
    match leg {
        Leg::Request => "request",
        Leg::Response => "response",
    }
}

/// Finds a role in the detail text of an event. For example, `leads term 7` names the leader role.
pub fn role_in(detail: &str) -> Option<Role> {
    detail
        .split(|char: char| !char.is_alphanumeric())
        .find_map(|word| match word {
            "leads" | "leader" | "leading" => Some(Role::Leader),
            "follows" | "follower" | "following" => Some(Role::Follower),
            "asks" | "candidate" | "campaigns" => Some(Role::Candidate),
            "learns" | "learner" | "learning" => Some(Role::Learner),
            _ => None,
        })
}

/// Describes an event in one sentence without a full stop, e.g. `n2 has flushed entry 12 to disk`.
pub fn sentence(event: &TraceEvent) -> String {
    let node = &event.node;
    let peer = event.peer.as_deref().unwrap_or("a peer");
    let detail = event.detail_text();
    let upto = match event.log_index {
        Some(index) => format!("entry {}", group_digits(index)),
        None => "an entry".to_owned(),
    };
    let records = match event.records {
        Some(records) if records > 0 => {
            format!(", {}", count_with_noun(u64::from(records), "record", "records"))
        }
        _ => String::new(),
    };
    let told = match event.kind {
        EventKind::Send | EventKind::Receive => {
            let word = event
                .rpc
                .as_ref()
                .map_or("a message", |rpc| arrow_word(rpc, detail));
            let entries = match event.log_index {
                Some(index) => format!(" up to entry {}", group_digits(index)),
                None => String::new(),
            };
            if event.kind == EventKind::Send {
                format!("{node} sends “{word}” to {peer}{entries}{records}")
            } else {
                format!("{node} receives “{word}” from {peer}{entries}{records}")
            }
        }
        EventKind::Append => format!("{node} appends {upto} in memory{records}"),
        EventKind::Flush => format!("{node} has flushed {upto} to disk"),
        EventKind::Commit => format!("{node} marks {upto} as committed"),
        EventKind::Apply => format!("{node} applies {upto}{records}"),
        EventKind::Vote | EventKind::Role if detail.is_some() => {
            format!("{node} {}", detail.unwrap_or_default())
        }
        EventKind::Vote => format!("{node} votes for {peer} in term {}", event.term),
        EventKind::Role => format!("{node} changes its role in term {}", event.term),
        EventKind::Publish => return with_detail(format!("{node} receives a record from a client"), detail),
        EventKind::Deliver => {
            return match detail {
                Some(detail) if detail.starts_with("answered ") => format!("{node} {detail}"),
                Some(detail) => format!("{node} delivers {detail}"),
                None => format!("{node} answers a client"),
            };
        }
        EventKind::Fault => return with_detail(format!("{node}: fault"), detail),
    };
    match (event.kind, detail) {
        (EventKind::Vote | EventKind::Role, _) | (_, None) => told,
        (_, Some(detail)) => format!("{told} ({detail})"),
    }
}

fn with_detail(told: String, detail: Option<&str>) -> String {
    match detail {
        Some(detail) => format!("{told}: {detail}"),
        None => told,
    }
}

/// Replaces the Raft ids in `text` by node names. Some events identify other nodes only by their Raft ids.
pub fn with_node_names(text: &str, names: &[(String, String)]) -> String {
    names
        .iter()
        .filter(|(id, _)| id.len() >= 8)
        .fold(text.to_owned(), |text, (id, name)| text.replace(id, name))
}

/// Formats the time between two events. The time can be negative, because the nodes' clocks may disagree.
pub fn format_time_difference(us: i64) -> String {
    let sign = if us < 0 { "−" } else { "" };
    if us.abs() < 1_000_000 {
        format!("{sign}{}{NBSP}ms", millis(as_float(us.abs()) / 1_000.0))
    } else {
        format!("{sign}{}", age((us.unsigned_abs() + 50_000) / 100_000 * 100))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::sample::*, *};

    fn sentence_for(change: impl FnOnce(&mut TraceEvent), kind: EventKind) -> String {
        let mut sample = Sample::default();
        sample.mark("n2", kind);
        let mut event = sample.events().remove(0);
        change(&mut event);
        sentence(&event)
    }

    #[test]
    fn events_are_described_in_sentences() {
        assert_eq!(
            sentence_for(|event| event.log_index = Some(4_815), EventKind::Flush),
            "n2 has flushed entry 4,815 to disk"
        );
        assert_eq!(
            sentence_for(
                |event| event.detail = Some("leads term 7".into()),
                EventKind::Role
            ),
            "n2 leads term 7"
        );
        assert_eq!(
            sentence_for(
                |event| event.detail = Some("dm:alice:bob a1".into()),
                EventKind::Publish
            ),
            "n2 receives a record from a client: dm:alice:bob a1"
        );
        let answered = |event: &mut TraceEvent| event.detail = Some("answered dm:alice:bob a1".into());
        assert_eq!(
            sentence_for(answered, EventKind::Deliver),
            "n2 answered dm:alice:bob a1"
        );
        let sent = |event: &mut TraceEvent| {
            event.peer = Some("n3".into());
            event.log_index = Some(7);
            event.records = Some(2);
            event.rpc = Some(RpcMessage {
                kind: RpcKind::Append,
                id: "1".into(),
                leg: Leg::Request,
            });
        };
        assert_eq!(
            sentence_for(sent, EventKind::Send),
            "n2 sends “append” to n3 up to entry 7, 2\u{a0}records"
        );
    }

    #[test]
    fn a_vote_response_is_yes_only_if_the_vote_was_granted() {
        let answer = RpcMessage {
            kind: RpcKind::Vote,
            id: "1".into(),
            leg: Leg::Response,
        };
        assert_eq!(arrow_word(&answer, None), "answer");
        assert_eq!(arrow_word(&answer, Some("granted")), "yes");
        assert_eq!(arrow_word(&answer, Some("not granted: a leader is known")), "no");
    }

    #[test]
    fn raft_ids_are_replaced_with_node_names() {
        let names = [
            ("774fdcc4b78d1124".to_owned(), "n3".to_owned()),
            (String::new(), "n1".to_owned()),
        ];
        assert_eq!(
            with_node_names("votes for 774fdcc4b78d1124 in term 2", &names),
            "votes for n3 in term 2"
        );
    }

    #[test]
    fn the_role_is_read_from_the_detail_of_a_role_change() {
        assert_eq!(role_in("leads term 7"), Some(Role::Leader));
        assert_eq!(role_in("candidate: no leader for 412 ms"), Some(Role::Candidate));
        assert_eq!(role_in("follows n1 in term 3"), Some(Role::Follower));
        assert_eq!(role_in("something new"), None);
    }

    #[test]
    fn names_match_the_json_of_the_events() {
        for kind in [
            RpcKind::Probe,
            RpcKind::Join,
            RpcKind::Append,
            RpcKind::Heartbeat,
            RpcKind::Vote,
            RpcKind::PreVote,
            RpcKind::Transfer,
            RpcKind::Snapshot,
            RpcKind::Forward,
            RpcKind::ReadIndex,
            RpcKind::Hello,
            RpcKind::History,
        ] {
            assert_eq!(serde_json::to_value(kind).unwrap(), kind_name(kind));
        }
        for leg in [Leg::Request, Leg::Response] {
            assert_eq!(serde_json::to_value(leg).unwrap(), leg_name(leg));
        }
    }
}

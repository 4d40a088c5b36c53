//! Shows what a node reports about its peers, and whether the node is a member of the cluster.

use leptos::prelude::*;
use wiber_api::{
    view::{NodeView, round_trip_ms},
    words::{NBSP, address, age, count_word, group_digits, join_with_and, millis},
};
use wiber_protocol::status::{MemberList, NodeStatus, PeerStatus};

use super::{Page, entries::position, remark, section, table};
use crate::{
    cluster::members::Members,
    markup::{Markup, markup},
    reactive::memo,
    ui::glossary::Word,
};

pub(super) fn peers(page: Page) -> AnyView {
    let node = page.node;
    let rows = memo(move || {
        node.with(|node| {
            let statuses = node.status.iter().filter(|_| node.live);
            statuses
                .flat_map(|status| {
                    status
                        .peers
                        .iter()
                        .map(move |peer| row(status, peer, node.deposed))
                })
                .collect::<Vec<_>>()
        })
    });
    let instead = memo(move || {
        match (node.read().live, rows.read().is_empty()) {
            (false, _) => "Unknown while the node does not report.",
            (true, true) => "It is the only member.",
            (true, false) => "",
        }
        .to_owned()
    });
    let columns = [
        ("peer", None),
        ("match", Some(Word::Match)),
        ("behind", None),
        ("round trip", None),
        ("φ", Some(Word::Phi)),
        ("contact", None),
    ];
    section(
        "Its peers",
        "As this node sees them. Only a leader knows their logs.".into_any(),
        vec![table("node-peers", &columns, rows), remark(instead)].into_any(),
    )
}

fn row(status: &NodeStatus, peer: &PeerStatus, is_deposed: bool) -> Markup {
    let (class, contact) = match (peer.last_ack_ms, peer.suspicion) {
        (Some(ms), _) if status.is_silence(ms) => ("alarm", format!("silent for {}", age(ms))),
        _ if peer.is_suspected() => ("alarm", "suspected".to_owned()),
        (None, None) => ("qq", "unknown".to_owned()),
        _ => ("q", "answers".to_owned()),
    };
    let round_trip_ms = round_trip_ms(status, peer).filter(|_| class != "alarm");
    let cells = [
        // Show no lag if this node is a deposed leader, because its peers now follow the new leader's log.
        peer.match_index
            .filter(|_| !is_deposed)
            .map(|index| group_digits(status.last_log_index.saturating_sub(index))),
        round_trip_ms.map(|ms| format!("{}{NBSP}ms", millis(ms))),
        peer.suspicion.map(|phi| {
            if phi < 99.0 {
                format!("{phi:.1}")
            } else {
                "99+".to_owned()
            }
        }),
    ];
    let texts = cells.map(|text| text.map(|text| Markup::from_part(&text)));
    let cells = [peer.match_index.map(position)].into_iter().chain(texts);
    let cells: Markup = cells
        .map(|cell| markup!("<td class=\"num\">{}</td>", cell.unwrap_or_else(|| markup!("–"))))
        .collect();
    // Two members can have the same name. Include the Raft id in the markup, so that their rows still differ.
    markup!("<td title=\"Raft id {}\">{}</td>{cells}<td class=\"{class}\">{contact}</td>",
        peer.raft_id.to_string(), peer.id; cells, class, contact)
}

pub(super) fn membership(page: Page) -> AnyView {
    let Page { node, facts, .. } = page;
    let sentences = memo(move || membership_text(&node.read(), &facts.members.read()));
    let identity = memo(move || {
        node.with(|node| {
            let raft_id = node
                .status
                .as_ref()
                .map(|status| format!(", Raft id {}", status.raft_id));
            address(&node.host, node.port) + &raft_id.unwrap_or_default()
        })
    });
    section(
        "Its membership",
        identity.into_any(),
        vec![remark(sentences), view! { <Members facts /> }.into_any()].into_any(),
    )
}

fn membership_text(node: &NodeView, members: &MemberList) -> String {
    let voters: Vec<&str> = members.voters().map(|voter| voter.id.as_str()).collect();
    let raft_id = node.status.as_ref().map(|status| status.raft_id);
    let own = members
        .0
        .iter()
        .find(|member| member.id == node.id && raft_id.is_none_or(|id| id == member.raft_id));
    let place = match own {
        Some(member) if member.voter => "a voter",
        Some(_) => "a learner: it copies the log and has no vote yet",
        None => "not a member",
    };
    match voters.len() {
        0 => "No node has reported a membership yet.".to_owned(),
        1 => format!("{} is {place}. Only {} votes.", node.id, voters[0]),
        count => format!(
            "{} is {place}. {} vote, and {} of them are a majority.",
            node.id,
            join_with_and(&voters),
            count_word(count / 2 + 1)
        ),
    }
}

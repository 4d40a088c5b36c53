//! The technical terms of the pages, each with its explanation.
//!
//! The server writes one popover for each term into the document, so the explanations are not part of the wasm file. A
//! click or a tap opens a popover without any script. `glossary.js` adds hover and focus.

use leptos::prelude::*;

macro_rules! words {
    ($($word:ident, $name:literal: $meaning:literal;)+) => {
        /// A technical term.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Word {
            $($word,)+
        }

        const DEFINITIONS: &[(Word, &str, &str)] = &[$((Word::$word, $name, $meaning),)+];
    };
}

words! {
    Raft, "Raft": "The consensus algorithm by which the nodes keep one log. They elect a leader, which copies its entries \
        to the others. An entry that differs from the leader’s is doomed: it was never acknowledged, and is replaced.";
    Term, "Term": "A numbered period with at most one leader, like a term of office. Each election starts a new term. \
        Nodes ignore a leader from an earlier term.";
    Leader, "Leader": "The node that a majority voted for in this term. It puts all messages in order and copies them \
        to the other nodes.";
    Follower, "Follower": "A node that copies the leader’s log. If it loses the leader, it may start an election.";
    Candidate, "Candidate": "A node that has lost its leader and asks the others to vote for it.";
    Learner, "Learner": "A new member that copies the log. It gets a vote once it has caught up.";
    Majority, "Majority, or quorum": "More than half of the voting nodes, such as two of three. Any two majorities \
        share a node, so every election involves a node that has every committed entry.";
    Vote, "Vote": "A node has one vote in each term. It gives the vote to the first candidate whose log is at least as \
        up to date as its own.";
    PreVote, "Pre-vote": "A node asks whether it would win before it starts a new term. So a node that is cut off \
        cannot disturb a working leader.";
    Heartbeat, "Heartbeat": "An empty request that the leader sends regularly, so that its followers start no election.";
    Entry, "Log entry": "One numbered step in the log that all nodes share. It holds the messages (records) that \
        arrived together, or a change to the cluster.";
    Commit, "Commit": "The leader commits an entry once it is on the disks of a majority. The entry then survives any \
        change of leader. Only then is the publish acknowledged.";
    Match, "Match": "The last entry that the leader knows to be on a follower’s disk. The leader commits what a \
        majority matches.";
    Applied, "Applied": "The node has processed the committed entry: its messages have offsets and can be read there.";
    Flush, "Flush, or fsync": "The node waits until the disk has really stored an entry, so that the entry survives a \
        power cut. A slow disk takes longer.";
    Segment, "Segment": "One file of the log. Disk space is freed by deleting whole segments.";
    Phi, "φ (phi)": "How strongly a node suspects that another has failed. It rises during silence. A healthy node \
        reaches 1 in one of 10 pauses, and 3 in one of 1,000.";
    Lamport, "Lamport time": "A counter that orders events without a clock: a cause always has a smaller number than \
        its effect. It is no position in the log, and jumps after a restart, so that no number is used twice.";
    ClusterTime, "Cluster time": "The time on which a majority of the nodes’ clocks agree. Each clock is shown as its \
        distance from that time, ± the possible error. A clock that disagrees is outvoted.";
    Percentile, "p50 and p99": "Half of the measurements are at most p50, and 99 of 100 are at most p99.";
    Offset, "Offset": "The position of a message in its topic, from 1. It is the same on every node and never changes.";
    Group, "Consumer group": "Readers that share the work on a topic. Each message goes to one member, which \
        acknowledges it when it is done.";
    Lag, "Lag": "The number of messages that a consumer group has not finished yet.";
    InFlight, "In flight": "Delivered to a member of a consumer group, and not acknowledged yet.";
    Redelivery, "Redelivery": "If a member disconnects, rejects a message or takes too long, the group delivers the \
        message again, to any of its members.";
    DeadLetter, "Dead letter": "A message that a consumer group has given up on. A separate topic keeps it, with the \
        reason.";
}

impl Word {
    fn popover_id(self) -> String {
        format!("word-{}", self as usize)
    }
}

/// Shows `text`, with the explanation of `word` on hover, focus and tap.
pub fn explained(word: Word, text: &str) -> AnyView {
    view! {
        <button
            type="button"
            class="explained"
            popovertarget=word.popover_id()
            popovertargetaction="show"
            aria-describedby=word.popover_id()
        >
            {text.to_owned()}
        </button>
    }
    .into_any()
}

/// Shows `text`, and attaches an explanation to each `[bracketed]` phrase. `words` lists the glossary term for each
/// phrase, in order.
pub fn explained_text(text: &str, words: &[Word]) -> AnyView {
    let parts = text
        .split(['[', ']'])
        .enumerate()
        .filter(|(_, part)| !part.is_empty());
    let views = parts.map(|(place, part)| match words.get(place / 2) {
        Some(word) if place % 2 == 1 => explained(*word, part),
        _ => part.to_owned().into_any(),
    });
    views.collect::<Vec<_>>().into_any()
}

/// Renders a popover for each glossary term. The popovers are outside the part of the page that Leptos hydrates.
pub fn definitions() -> AnyView {
    let popovers = DEFINITIONS.iter().map(|&(word, name, meaning)| {
        view! { <div id=word.popover_id() class="definition" popover="auto" role="tooltip"><b>{name}". "</b>{meaning}</div> }
    });
    view! {
        <aside aria-label="Glossary">{popovers.collect_view()}</aside>
        <script type="module" nonce=leptos::nonce::use_nonce()>{include_str!("glossary.js")}</script>
    }
    .into_any()
}

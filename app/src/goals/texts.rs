//! What each scene teaches, and what it does to the cluster.

use wiber_api::goals::{Scene, SceneNodes};

use crate::ui::glossary::Word;

/// Returns the scene's explanation and its glossary entries, one entry for each `[bracketed phrase]` in the
/// explanation.
pub(super) fn lesson(scene: Scene) -> (&'static str, &'static [Word]) {
    match scene {
        Scene::Detection => (
            "A node that hangs closes no connection, so only its silence shows the failure. Each node turns that \
             silence into a [suspicion φ]. From φ 8 on, a [follower] gives up its leader.",
            &[Word::Phi, Word::Follower],
        ),
        Scene::Recovery => (
            "A killed node keeps only its disk. It reads its log and its [vote] from there, and the leader sends it \
             the [entries] that it has missed.",
            &[Word::Vote, Word::Entry],
        ),
        Scene::Dedup => (
            "A sender that loses its leader may not know whether its message is stored, so it repeats the message with \
             the same id. The id is in the Raft log, so the next leader answers with the first [offset].",
            &[Word::Offset],
        ),
        Scene::Reads => (
            "A local read answers from the node’s own copy, which may be behind. A strong read first asks a \
             [majority] what is [committed], so it takes longer, and is current or refused.",
            &[Word::Majority, Word::Commit],
        ),
        Scene::Reordering => (
            "The log has messages in the order of their arrival. A subscriber can have them held for a window, and \
             sorted by the [cluster time] of their origin. A message that misses the window is marked as late, and never dropped.",
            &[Word::ClusterTime],
        ),
    }
}

pub(super) fn consequence(scene: Scene, SceneNodes { leader, target, .. }: &SceneNodes) -> String {
    let action = match scene {
        Scene::Detection => format!("freezes {target} and resumes it"),
        Scene::Recovery | Scene::Dedup => format!("kills {target} and starts it again"),
        Scene::Reads => format!("cuts {target} off and heals the cut"),
        Scene::Reordering => format!("delays the link from {target} to {leader} and heals it"),
    };
    let clients = if target == leader {
        "All clients wait for an election.".to_owned()
    } else {
        format!("Clients of {target} are held up.")
    };
    format!("Playing {action}, within seconds. {clients}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bracket_of_a_lesson_has_its_term() {
        for (text, words) in Scene::ALL_WITH_NAMES.map(|(_, scene)| lesson(scene)) {
            assert_eq!(text.matches('[').count(), words.len(), "{text}");
        }
    }
}

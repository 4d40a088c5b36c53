//! Drafts of an election's steps, before they are put in order. A draft holds only the changes that its step makes to
//! the voters' states.

use wiber_api::election::{ElectionArrow, ElectionNode, ElectionRole, ElectionStep};

pub(super) enum Change {
    Role(ElectionRole),
    /// The first sign of life from a node. From now on, it is shown as a follower.
    Heard,
    Term(u64),
    LastIndex(Option<u64>),
    Vote(String),
}

pub(super) struct StepDraft {
    pub(super) step: ElectionStep,
    changes: Vec<(String, Change)>,
}

impl StepDraft {
    pub(super) fn new(at_us: i64, [label, jargon]: [&str; 2], sentence: String, explanation: String) -> Self {
        let step = ElectionStep {
            at_us,
            label: label.to_owned(),
            jargon: jargon.to_owned(),
            sentence,
            explanation,
            ..ElectionStep::default()
        };
        Self {
            step,
            changes: Vec::new(),
        }
    }

    pub(super) fn change(mut self, node: &str, change: Change) -> Self {
        self.changes.push((node.to_owned(), change));
        self
    }

    pub(super) fn arrow(mut self, [from, to]: [&str; 2], speech: &str, lost: bool) -> Self {
        speech.clone_into(&mut self.step.speech);
        self.step.arrows.push(ElectionArrow {
            from: from.to_owned(),
            to: to.to_owned(),
            lost,
        });
        self
    }

    /// Shows the votes for `candidate`.
    pub(super) fn with_vote_count(mut self, candidate: &str) -> Self {
        self.step.candidate = Some(candidate.to_owned());
        self
    }

    /// Applies the changes to `nodes`, and returns the step with its time counted from `start_us`.
    pub(super) fn finish(self, nodes: &mut [ElectionNode], start_us: i64) -> ElectionStep {
        for (id, change) in self.changes {
            let Some(node) = nodes.iter_mut().find(|node| node.id == id) else {
                continue;
            };
            match change {
                Change::Heard if matches!(node.role, ElectionRole::Silent | ElectionRole::Gone) => {
                    node.role = ElectionRole::Follower;
                }
                Change::Heard => {}
                Change::Role(role) => node.role = role,
                Change::Term(term) => node.term = node.term.max(Some(term)),
                Change::LastIndex(index) => node.last_index = index,
                Change::Vote(candidate) => node.voted_for = Some(candidate),
            }
        }
        ElectionStep {
            at_us: self.step.at_us - start_us,
            nodes: nodes.to_vec(),
            ..self.step
        }
    }
}

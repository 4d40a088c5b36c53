//! The headline at the top of a page. It consists of short coloured clauses and an explanation below them.

use leptos::prelude::*;
use wiber_api::{
    node_state::{Colour, NodeState, node_names_in_state},
    view::NodeView,
    words::join_with_and,
};

use crate::reactive::memo;

/// A part of a clause that is drawn in one colour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub text: String,
    pub colour: Colour,
}

/// The headline of a page and the explanation below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headline {
    /// The clauses, each as a list of coloured parts. The page separates clauses by dots.
    pub clauses: Vec<Vec<Piece>>,
    /// The clause about the commit rate. It changes several times a second, so [`Headline::plain_text`] omits it.
    pub commit_rate: Option<String>,
    pub explanation: String,
}

impl Headline {
    pub fn new(clauses: Vec<Vec<Piece>>, explanation: impl Into<String>) -> Self {
        Self {
            clauses,
            commit_rate: None,
            explanation: explanation.into(),
        }
    }

    /// Returns the clauses as plain text, for the title of the browser window and for screen readers.
    pub fn plain_text(&self) -> String {
        let clauses: Vec<String> = self
            .clauses
            .iter()
            .map(|clause| clause.iter().map(|piece| piece.text.as_str()).collect())
            .collect();
        clauses.join(" · ")
    }
}

/// Creates a part of a clause in the default colour.
pub fn plain(text: impl Into<String>) -> Piece {
    Piece {
        text: text.into(),
        colour: Colour::Plain,
    }
}

pub fn coloured(text: impl Into<String>, colour: Colour) -> Piece {
    Piece {
        text: text.into(),
        colour,
    }
}

/// Returns the headline for the case that no nodes are known.
pub fn unknown() -> Headline {
    Headline::new(
        vec![vec![plain("No nodes are known")]],
        "The gateway has not sent a list of nodes.",
    )
}

/// Returns the headline for the case that processes run, but the gateway receives no events from any node.
pub fn no_status(nodes: &[NodeView]) -> Headline {
    let starting = [NodeState::Starting, NodeState::Repairing]
        .map(|state| node_names_in_state(nodes, state))
        .concat();
    let frozen = node_names_in_state(nodes, NodeState::Frozen);
    if !frozen.is_empty() {
        return Headline::new(
            vec![vec![
                coloured("Frozen:", Colour::Alarm),
                plain(format!(" {}", join_with_and(&frozen))),
            ]],
            "A frozen node does nothing until it is resumed.",
        );
    }
    if starting.is_empty() {
        return Headline::new(
            vec![vec![
                coloured("Not responding:", Colour::Alarm),
                plain(format!(
                    " {}",
                    join_with_and(&node_names_in_state(nodes, NodeState::Unresponsive))
                )),
            ]],
            "The processes run, but their events do not reach the gateway. The page shows their last known status.",
        );
    }
    Headline::new(
        vec![vec![plain(format!("Starting {}", join_with_and(&starting)))]],
        "The nodes are opening their logs and connecting to each other.",
    )
}

/// Renders the clauses of a headline, separated by dots. Where possible, lines break only between clauses.
#[component]
pub fn Clauses(headline: Memo<Headline>) -> impl IntoView {
    let clauses = memo(move || headline.with(|headline| headline.clauses.clone()));
    move || {
        clauses
            .get()
            .into_iter()
            .enumerate()
            .map(|(place, pieces)| {
                view! {
                    {(place > 0).then(separator)}
                    <span class="nw">
                        {pieces
                            .into_iter()
                            .map(|piece| {
                                view! { <span class=piece.colour.class()>{piece.text}</span> }
                            })
                            .collect_view()}
                    </span>
                }
            })
            .collect_view()
    }
}

/// Renders the dot between two clauses.
pub fn separator() -> impl IntoView {
    view! { <span class="sep" aria-hidden="true">"\u{a0}· "</span> }
}

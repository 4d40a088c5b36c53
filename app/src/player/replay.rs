//! The slow replay of a message, an election or a scene: one recorded event a step, on the figure of the cluster.

use leptos::prelude::*;
use wiber_api::{stage::ReplayStep, words::duration_from_us};

use super::{
    deck::{Deck, step_words},
    engine::Player,
};
use crate::{
    cluster::{
        contents::with_contents,
        stage::{RowParts, stage},
    },
    markup::markup,
    pages::use_replace_query,
    reactive::{derived, memo},
    ui::controls::text,
};

/// A step stays for this long, plus the time to read its sentence and to skim its explanation.
const STEP_MS: usize = 500;

/// Returns how long each step is shown. An explanation counts only once.
fn reading_ms(steps: &[ReplayStep]) -> Vec<usize> {
    let times = steps.iter().enumerate().map(|(index, step)| {
        let is_known = steps[..index]
            .iter()
            .any(|earlier| earlier.explanation == step.explanation);
        let explanation = if is_known { 0 } else { step.explanation.len() };
        STEP_MS + 20 * step.sentence.len() + 12 * explanation
    });
    times.collect()
}

/// Returns the deck, and the view of the current step. `link` is the replay's address without a step, and `way_out`
/// leads to the present. `own_text` replaces the text of the marked entry.
pub(crate) fn slow_replay(
    steps: Memo<Vec<ReplayStep>>,
    link: Memo<String>,
    way_out: String,
    own_text: Memo<Option<String>>,
) -> (Deck, AnyView) {
    let player = Player::of_steps(memo(move || reading_ms(&steps.read())), link, use_replace_query());
    let step = memo(move || {
        // See `Player::current` for the order of these reads.
        steps.track();
        let index = player.current();
        steps.read().get(index).cloned().unwrap_or_default()
    });
    let named = with_contents(None, memo(move || step.get().picture));
    let picture = memo(move || {
        let mut picture = named.get();
        if let Some(text) = own_text.get() {
            for cell in picture.cells_mut().filter(|cell| cell.is_marked) {
                cell.text.clone_from(&text);
            }
        }
        picture
    });
    let words =
        memo(move || step.with(|step| markup!("<h2>{}</h2><p>{}</p>", step.sentence, step.explanation)));
    let content = vec![
        step_words(words),
        stage(picture, None, None, |_| RowParts::default()),
    ];
    let view = view! {
        <section class="replay" aria-label="Again, slowly" hidden=derived(move || !player.has_positions.get())>{content}</section>
    };
    let note = text(move || format!(", at {}", duration_from_us(step.read().at_us)));
    (Deck::of_steps(player, note, way_out), view.into_any())
}

//! The REST answers that the server uses to render a page. The browser hydrates the page from the same answers.
//!
//! Rendering never waits for an answer. Instead, it records each path that has no answer yet. The gateway then fetches
//! these paths and renders the page again (`server/src/http/page_data.rs`).

use leptos::prelude::*;

use super::Answer;

/// The answers for one rendering of a page.
#[cfg(feature = "ssr")]
#[derive(Clone, Default)]
pub struct Answers {
    /// The answers that the gateway has fetched, with their paths.
    pub known: Vec<(String, Answer)>,
    /// The paths that the page asked for and that are not in `known`. All clones of this struct share the same set.
    pub missing: ArcStoredValue<std::collections::BTreeSet<String>>,
}

#[derive(Clone, Copy)]
struct Rendered(StoredValue<Vec<(String, Answer)>>);

/// Passes the answers from the server to the browser, which drops them after hydration.
pub fn share_answers() {
    #[cfg(feature = "ssr")]
    let known = || use_context::<Answers>().unwrap_or_default().known;
    #[cfg(not(feature = "ssr"))]
    let known = Vec::new;
    let answers = StoredValue::new(SharedValue::new(known).into_inner());
    provide_context(Rendered(answers));
    Effect::new(move |_| answers.set_value(Vec::new()));
}

pub(super) fn answer(path: &str) -> Option<Answer> {
    let Rendered(answers) = use_context()?;
    let found = answers.with_value(|answers| answers.iter().find(|(known, _)| known == path).cloned());
    #[cfg(feature = "ssr")]
    if found.is_none() {
        with_context(|answers: &Answers| answers.missing.write_value().insert(path.to_owned()));
    }
    found.map(|(_, answer)| answer)
}

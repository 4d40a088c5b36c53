//! Opens the recording that the URL or the user names, and shows it.

mod files;
mod frames;
mod lesson;
mod save;
mod screen;
mod tape;

use std::sync::Arc;

use leptos::{html::Input, prelude::*, task::spawn_local};
use leptos_router::hooks::use_location;
use wasm_bindgen::{JsCast, closure::Closure};
use wiber_api::recording::Recording;

use self::tape::OpenRecording;
use super::source::Source;
use crate::{
    reactive::{each_name, memo, spawn_until_cleanup},
    ui::parts::link_navigator,
};

/// Returns `(whether a recording is open, the view that shows it)`. If a recording cannot be shown, writes the reason
/// to `problem`.
pub(super) fn start(
    source: Memo<Source>,
    picker: NodeRef<Input>,
    problem: RwSignal<String>,
) -> (Memo<bool>, AnyView) {
    let file = chosen_file(picker, problem);
    // Each opened recording gets a new key, so that its components are created from scratch.
    let (opened, keys, count) = (
        StoredValue::new(None),
        RwSignal::new(Vec::new()),
        StoredValue::new(0_u32),
    );
    let show = move |source: Source, result: Result<Option<Arc<Recording>>, String>| {
        problem.set(result.clone().err().unwrap_or_default());
        let recording = result.ok().flatten();
        *count.write_value() += 1;
        keys.set(recording.iter().map(|_| count.get_value().to_string()).collect());
        opened.set_value(recording.map(|recording| (source, recording)));
    };
    Effect::new(move |_| {
        let (file, source) = (file.get(), source.get());
        spawn_until_cleanup(async move {
            let result = match (source, source.path()) {
                (_, Some(path)) => files::download(&path).await.map(Some),
                (Source::File, _) => file.map(Some).ok_or_else(|| {
                    "This address shows a file from your disk. Open that file again.".to_owned()
                }),
                (Source::Unknown, _) => Err("There is no such lesson. Choose one below.".to_owned()),
                _ => Ok(None),
            };
            show(source, result);
        });
    });
    let refuse = Callback::new(move |reason: String| show(Source::Nothing, Err(reason)));
    let screen = each_name(memo(move || keys.get()), move |_| {
        let view = opened.get_value().map(|(own, recording)| {
            let is_wanted = memo(move || source.get() == own);
            untrack(|| screen::screen(OpenRecording::new(own, recording, is_wanted, refuse), picker))
        });
        view.into_any()
    });
    (memo(move || !keys.read().is_empty()), screen)
}

/// Returns the recording from the last valid file that the user chose. If the user chooses an invalid file, the open
/// recording stays.
fn chosen_file(picker: NodeRef<Input>, problem: RwSignal<String>) -> RwSignal<Option<Arc<Recording>>> {
    let (file, path, follow) = (RwSignal::new(None), use_location().pathname, link_navigator());
    let take = Callback::new({
        let follow = StoredValue::new_local(follow);
        move |result| match result {
            Ok(recording) => {
                file.set(Some(recording));
                follow.get_value()(&(path.get_untracked() + &Source::File.href()));
            }
            Err(reason) => {
                problem.set(reason);
                window().scroll_to_with_x_and_y(0.0, 0.0);
            }
        }
    });
    // Return the listener from the effect. The effect stores its return value, so the listener is not dropped.
    Effect::new(move |_| {
        let input = picker.get()?;
        let target = input.clone();
        let listener = Closure::<dyn Fn()>::new(move || {
            if let Some(chosen) = input.files().and_then(|files| files.get(0)) {
                // Clear the input, so that choosing the same file again causes another event.
                input.set_value("");
                spawn_local(async move { _ = take.try_run(files::read(chosen).await) });
            }
        });
        target.set_onchange(Some(listener.as_ref().unchecked_ref()));
        Some(listener)
    });
    file
}

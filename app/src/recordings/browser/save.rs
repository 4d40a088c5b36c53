//! Saves a section of the open recording. Uses the browser's copy, because the gateway may have dropped that section by now.

use leptos::prelude::*;
use wiber_api::{recording::EXTENSION, words::age};

use super::tape::OpenRecording;
use crate::ui::{
    controls::{button, note, text},
    download::save_file,
};

/// The form for saving a section of the recording. The user chooses the section's first and last frame.
pub(super) fn save_form(tape: OpenRecording) -> AnyView {
    let last = tape.recording().last_frame();
    let (stretch, error) = (RwSignal::new([0, last]), RwSignal::new(String::new()));
    let time = move |end: usize| text(move || tape.live.time_of_day(tape.time_ms(stretch.get()[end])));
    let choose = move |label: &'static str, end: usize| {
        button("word", label, move || {
            let mut stretch = stretch.write();
            stretch[end] = tape.frame.get_untracked();
            if stretch[0] > stretch[1] {
                stretch[1 - end] = [0, last][1 - end];
            }
        })
    };
    let label = text(move || {
        let [from_ms, to_ms] = stretch.get().map(|frame| tape.time_ms(frame));
        format!("Save these {}", age(to_ms.abs_diff(from_ms)))
    });
    let save = move || {
        let [from, to] = stretch.get_untracked();
        let name = format!("recording-{}.{EXTENSION}", tape.time_ms(to) / 1_000);
        let failure = save_file(&name, &tape.recording().export_frames(from..=to)).err();
        error
            .set(failure.map_or_default(|_| {
                "The browser could not save the file. Try a shorter stretch.".to_owned()
            }));
    };
    view! {
        <span>"From "<span class="m">{time(0)}</span>{choose("start at this moment", 0)}</span>
        <span>"to "<span class="m">{time(1)}</span>{choose("end at this moment", 1)}</span>
        {button("btn primary", label, save)}
        <i class="q">"Any dashboard opens the file. It holds names and ids, but no message bodies."</i>
        {note("alarm", error.into())}
    }
    .into_any()
}

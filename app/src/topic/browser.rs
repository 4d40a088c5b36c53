//! Access to the browser's files, clipboard and random numbers. The server build has stubs, because it runs no event
//! handlers.

pub(super) use self::platform::{chosen_files, copy, new_producer, pasted_text};

#[cfg(feature = "hydrate")]
mod platform {
    use leptos::{ev::Event, prelude::*};
    use wasm_bindgen::JsCast as _;
    use wasm_bindgen_futures::JsFuture;
    use web_sys::{ClipboardEvent, HtmlInputElement};

    use crate::topic::files::{File, MAX_FILES, check_size};

    /// Returns a producer id of 16 random hexadecimal digits, for message ids of the form `<producer>-<number>`. The
    /// cluster deduplicates ids of this form, so it never stores the same id twice.
    pub(crate) fn new_producer() -> String {
        let random = || js_sys::Math::random().to_bits();
        format!("{:016x}", random() ^ random().rotate_left(32))
    }

    /// Returns whether the text was copied. Browsers offer the clipboard only to pages from HTTPS or localhost.
    pub(crate) async fn copy(text: &str) -> bool {
        let clipboard = window().navigator().clipboard();
        !clipboard.is_undefined() && JsFuture::from(clipboard.write_text(text)).await.is_ok()
    }

    pub(crate) fn pasted_text(event: &Event) -> Option<String> {
        event
            .dyn_ref::<ClipboardEvent>()?
            .clipboard_data()?
            .get_data("text/plain")
            .ok()
    }

    /// Reads the files that the user has chosen in the file input that fired `event`, and clears the input.
    pub(crate) async fn chosen_files(event: Event) -> Result<Vec<File>, String> {
        let input = event_target::<HtmlInputElement>(&event);
        let chosen: Vec<_> = (0..u32::MAX).map_while(|at| input.files()?.get(at)).collect();
        input.set_value("");
        if chosen.len() > MAX_FILES {
            return Err(format!("Choose at most {MAX_FILES} files."));
        }
        let mut files = Vec::new();
        for file in chosen {
            let name = file.name();
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a whole number of bytes"
            )]
            check_size(&name, file.size() as u64)?;
            let buffer = JsFuture::from(file.array_buffer()).await;
            let buffer = buffer.map_err(|_| format!("The browser cannot read {name}."))?;
            files.push(File {
                name,
                bytes: js_sys::Uint8Array::new(&buffer).to_vec(),
            });
        }
        Ok(files)
    }
}

#[cfg(not(feature = "hydrate"))]
mod platform {
    use std::future::{Pending, pending};

    use leptos::ev::Event;

    use crate::topic::files::File;

    pub(crate) fn new_producer() -> String {
        String::new()
    }

    pub(crate) fn copy(_: &str) -> Pending<bool> {
        pending()
    }

    pub(crate) fn pasted_text(_: &Event) -> Option<String> {
        None
    }

    pub(crate) fn chosen_files(_: Event) -> Pending<Result<Vec<File>, String>> {
        pending()
    }
}

//! Reads a recording from a server or from the user's disk. Each error is a sentence for the user.

use std::sync::Arc;

use wasm_bindgen_futures::JsFuture;
use wiber_api::{
    recording::{Cursor, MAX_FILE_BYTES, Recording, RecordingError},
    words::as_float,
};

use crate::{api::ApiError, prefix::prefixed};

fn open(bytes: Vec<u8>) -> Result<Arc<Recording>, String> {
    Recording::open(bytes)
        .map(Arc::new)
        .map_err(|refusal| refusal.to_string())
}

pub(super) async fn download(path: &str) -> Result<Arc<Recording>, String> {
    let no_answer = |_| "The recording could not be downloaded: the server did not answer. Reload the page.";
    let response = gloo_net::http::Request::get(&prefixed(path))
        .send()
        .await
        .map_err(no_answer)?;
    if response.ok() {
        return open(response.binary().await.map_err(no_answer)?);
    }
    let reason = serde_json::from_str::<ApiError>(&response.text().await.map_err(no_answer)?).map_or_else(
        |_| format!("The server answered with status {}.", response.status()),
        |error| error.detail,
    );
    Err(format!("The recording could not be downloaded. {reason}"))
}

pub(super) async fn read(file: web_sys::File) -> Result<Arc<Recording>, String> {
    if file.size() > as_float(MAX_FILE_BYTES) {
        return Err(RecordingError::TooLarge.to_string());
    }
    let buffer = JsFuture::from(file.array_buffer()).await;
    let buffer = buffer.map_err(|_| "The browser cannot read this file. Choose it again.")?;
    let recording = open(js_sys::Uint8Array::new(&buffer).to_vec())?;
    // Check that the first frame can be read, so that an unusable file does not replace the open recording.
    Cursor::default()
        .seek(&recording, 0)
        .map_err(|refusal| refusal.to_string())?;
    Ok(recording)
}

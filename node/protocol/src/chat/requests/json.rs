//! Parses the JSON of a call.

use serde::de::DeserializeOwned;

/// Error texts are truncated to this length, because they can quote the client's input.
const MAX_ERROR_CHARS: usize = 200;

/// Reads the arguments of a call. An error begins with the key that is wrong.
pub fn parse_arguments<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| {
        let located =
            serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(json));
        let text = match located {
            Err(located) if error.to_string().starts_with("invalid") => located.to_string(),
            _ => error.to_string(),
        };
        format!("{text:.MAX_ERROR_CHARS$}")
    })
}

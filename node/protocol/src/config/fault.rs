//! The error type for a mistake in a configuration file, with its line number.

use super::rules::EXPECTED;
use crate::text::HIDDEN;

/// An error in a configuration file: the line, from 1, and the reason.
pub(super) struct LineFault(pub usize, pub String);

impl From<serde_yaml::Error> for LineFault {
    fn from(e: serde_yaml::Error) -> Self {
        let (line, column) = e.location().map_or((1, 1), |at| (at.line(), at.column()));
        let text = e.to_string().replace(" field `", " key `");
        let place = format!(" at line {line} column {column}");
        let text = text.strip_suffix(&place).unwrap_or(&text);
        // serde's error names a Rust type. Replace it with the accepted values from `EXPECTED`.
        let path = text.split(": ").next().unwrap_or_default();
        let path = path.replace(|c: char| c.is_ascii_digit(), "");
        let expected = EXPECTED.iter().find(|(place, _)| *place == path);
        let mut problem = text.split(", expected ").next().unwrap_or_default().to_owned();
        // Remove quoted text from errors about `users`, because a wrong value may be a password. An unknown key may
        // contain one, too: without a space after the colon, YAML reads `password:secret` as a single key.
        if text.starts_with("users")
            && let Some(quote) = problem.find(['"', '`'])
        {
            let is_key = problem[..quote].ends_with(" key ");
            let secret = if is_key {
                problem[quote..].find([':', '=', ' '])
            } else {
                Some(0)
            };
            if let Some(at) = secret {
                problem.replace_range(quote + at.., if is_key { "…`" } else { HIDDEN });
            }
        }
        match expected {
            Some((_, expected)) if !problem.contains("duplicate key") => {
                Self(line, format!("{problem}, expected {expected}"))
            }
            _ if problem.contains(HIDDEN) => Self(line, problem),
            _ => Self(line, text.to_owned()),
        }
    }
}

//! The settings of a topic as options of a command line.

use super::{
    LineError,
    headers::push_encoded_option,
    words::{check, decoded, number, push_option},
};
use crate::topic_op::{Discard, MAX_DESCRIPTION_BYTES, Setting};

const USAGE: LineError = LineError::Usage(
    "the settings are --max-age <ms|none>, --max-bytes <n|none>, --max-records <n|none>, --discard <old|new>, --keep-per-key <n|none>, --deny-delete <yes|no> and --description <text|none>",
);
const ZERO_BOUND: LineError = LineError::Usage("a bound of a topic is at least 1; use none for no bound");
const LONG_DESCRIPTION: LineError = LineError::Usage("a description has at most 1024 bytes");

/// The value that removes a bound or the description.
const NONE: &str = "none";
/// The description that consists of the word "none".
const ENCODED_NONE: &str = "%6Eone";

/// Checks the value of a topic's setting.
pub fn check_setting(setting: &Setting) -> Result<(), LineError> {
    match setting {
        Setting::MaxAgeMs(bound)
        | Setting::MaxBytes(bound)
        | Setting::MaxRecords(bound)
        | Setting::KeepPerKey(bound) => check(*bound != Some(0), ZERO_BOUND),
        Setting::Description(text) => check(text.len() <= MAX_DESCRIPTION_BYTES, LONG_DESCRIPTION),
        Setting::Discard(_) | Setting::DenyDelete(_) => Ok(()),
    }
}

pub(super) fn parse_setting(option: &str, value: &str) -> Result<Setting, LineError> {
    let bound = || {
        (value != NONE)
            .then(|| number(value).map_err(|_| USAGE))
            .transpose()
    };
    Ok(match (option, value) {
        ("--max-age", _) => Setting::MaxAgeMs(bound()?),
        ("--max-bytes", _) => Setting::MaxBytes(bound()?),
        ("--max-records", _) => Setting::MaxRecords(bound()?),
        ("--keep-per-key", _) => Setting::KeepPerKey(bound()?),
        ("--discard", "old") => Setting::Discard(Discard::Old),
        ("--discard", "new") => Setting::Discard(Discard::New),
        ("--deny-delete", "yes" | "no") => Setting::DenyDelete(value == "yes"),
        ("--description", NONE) => Setting::Description(String::new()),
        ("--description", _) if !value.is_empty() => Setting::Description(decoded(value)?),
        _ => return Err(USAGE),
    })
}

pub(super) fn push_setting(out: &mut Vec<u8>, setting: &Setting) {
    let mut push_bound = |name, bound: &Option<u64>| match bound {
        Some(bound) => push_option(out, name, bound),
        None => push_option(out, name, NONE),
    };
    match setting {
        Setting::MaxAgeMs(bound) => push_bound("max-age", bound),
        Setting::MaxBytes(bound) => push_bound("max-bytes", bound),
        Setting::MaxRecords(bound) => push_bound("max-records", bound),
        Setting::KeepPerKey(bound) => push_bound("keep-per-key", bound),
        Setting::Discard(Discard::Old) => push_option(out, "discard", "old"),
        Setting::Discard(Discard::New) => push_option(out, "discard", "new"),
        Setting::DenyDelete(denies) => push_option(out, "deny-delete", if *denies { "yes" } else { "no" }),
        Setting::Description(text) => match text.as_str() {
            "" => push_option(out, "description", NONE),
            NONE => push_option(out, "description", ENCODED_NONE),
            text => push_encoded_option(out, "description", text),
        },
    }
}

//! The faults of some SDKs that the gateway works around. It makes such an SDK reconnect where others go on.

#[derive(Clone, Copy, Default)]
pub(super) struct Sdk {
    /// Version 0.12 for Go deadlocks on a temporary error in the answer to `refresh`.
    pub may_hang_at_refresh: bool,
    /// Version 0.16 for Dart subscribes again after the codes 2500 and 2501 only on its next connection.
    pub may_hang_at_resubscribe: bool,
}

impl Sdk {
    /// Recognises an SDK by the `name` of its `connect`. A name that the application has chosen can hide any SDK.
    pub(super) fn named(name: &str) -> Self {
        let is_sound = matches!(name, "" | "js" | "python" | "java" | "swift");
        Self {
            may_hang_at_refresh: !is_sound && name != "dart",
            may_hang_at_resubscribe: !is_sound && name != "go",
        }
    }
}

//! The limit of open files of this process. Every connection and every file takes one file descriptor, and the operating
//! system limits their number.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS refuses a higher soft limit than `OPEN_MAX`, even if it reports no hard limit.
const MAX_ON_MACOS: u64 = 10_240;

/// Raises the soft limit of open files to the hard limit. Returns the limit that now applies.
///
/// Child processes inherit the new limit. This harms only programs that use `select`, and Wiber starts none.
pub fn raise_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let current = highest_soft_limit(limit, cfg!(target_os = "macos"));
    // An error is ignored, because the process also works with the old limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    let now = getrlimit(Resource::Nofile).current;
    now.and_then(|now| usize::try_from(now).ok())
        .unwrap_or(usize::MAX)
}

/// Returns the highest soft limit that the system accepts, but at least the current one. `None` means no limit.
fn highest_soft_limit(limit: Rlimit, is_macos: bool) -> Option<u64> {
    let Rlimit { current, maximum } = limit;
    if is_macos {
        let highest = maximum.map_or(MAX_ON_MACOS, |maximum| maximum.min(MAX_ON_MACOS));
        current.map(|current| current.max(highest))
    } else {
        maximum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_as_far_as_the_system_accepts_it() {
        let raised = |current, maximum, is_macos| highest_soft_limit(Rlimit { current, maximum }, is_macos);
        assert_eq!(raised(Some(1024), Some(4096), false), Some(4096));
        assert_eq!(raised(Some(1024), None, false), None);
        assert_eq!(raised(Some(256), Some(512), true), Some(512));
        assert_eq!(raised(Some(256), None, true), Some(MAX_ON_MACOS));
        assert_eq!(raised(Some(20_000), None, true), Some(20_000));
        assert_eq!(raised(None, None, true), None);
    }

    #[test]
    fn this_process_gets_the_returned_limit() {
        let returned = raise_limit();
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current.unwrap_or(u64::MAX), returned as u64);
        assert_eq!(
            highest_soft_limit(limit, cfg!(target_os = "macos")),
            limit.current
        );
    }
}

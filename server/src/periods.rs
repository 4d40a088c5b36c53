//! Aligns the gateway's periodic tasks, because waking an idle process costs more than their work.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Periods begin in the middle of a second, when the reports of idle nodes wake the gateway anyway.
const PHASE: Duration = Duration::from_millis(500);

/// Sleeps until the wall clock begins the next `period`, which takes at most one `period`.
pub(crate) async fn await_period(period: Duration) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + PHASE;
    let passed = Duration::from_nanos_u128(now.as_nanos() % period.as_nanos());
    tokio::time::sleep(period.saturating_sub(passed)).await;
}

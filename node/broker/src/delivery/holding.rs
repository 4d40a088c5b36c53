//! Extends the jobs of a member on its behalf.
//!
//! A worker cannot extend while a handler blocks its event loop, or holds the lock of its interpreter. Its connection still shows
//! that it lives.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use wiber_protocol::work_op::Verdict;
use wiber_state::Key;

use super::jobs::JobReader;
use crate::replica::Replica;

/// The task looks so often within a deadline. It extends a job at every second look, so a quick job costs no log entry.
const LOOKS_PER_TIMEOUT: u32 = 6;
/// The group's deadline may be shortened at any time.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the member `token` has left.
pub(super) async fn hold(replica: Arc<Replica>, key: Key, token: u64, longest: Duration) {
    // For each delivery, when it was first seen and last extended.
    let mut seen = BTreeMap::new();
    loop {
        let mut extensions = Vec::new();
        let pause = {
            let (state, now) = (replica.state.read(), Instant::now());
            let group = state.consumers.get(&key);
            let Some((group, member)) = group.and_then(|group| Some((group, group.holder(token)?))) else {
                return;
            };
            let pause = Duration::from_millis(group.definition.settings.ack_timeout_ms) / LOOKS_PER_TIMEOUT;
            let (reader, earlier) = (
                JobReader::new(&replica, &key, group.id),
                std::mem::take(&mut seen),
            );
            for grant in group.handouts(member, 0) {
                let (first, mut extended) = earlier.get(&grant.sequence).copied().unwrap_or((now, now));
                if now - extended > pause * 3 / 2 && now - first < longest {
                    extensions.push(reader.answer(&grant, Verdict::Extend));
                    extended = now;
                }
                seen.insert(grant.sequence, (first, extended));
            }
            pause
        };
        if !extensions.is_empty() {
            replica.local_members.post_all(&key, extensions);
        }
        sleep(pause.min(LONGEST_PAUSE)).await;
    }
}

//! Notices the gateways of 0.4.0 that serve users. They do not know the participants of log format 7, so they prevent
//! the switch, and admit nobody after it.
//!
//! Such a gateway does not name its version. But it relays a frame of presence to every node each second, and only its
//! frames begin with [`FRAME_START`].

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

const FRAME_START: &str = r#"{"gateway":"#;
/// A gateway counts as stopped after this long without a frame.
const SILENCE: Duration = Duration::from_secs(3);

/// A running gateway has connected to a new node and sent its first frame within this time. A caller waits longer for
/// an answer.
const FIRST_FRAME: Duration = Duration::from_millis(1_500);

/// When the last frame came from each address and login.
#[derive(Default)]
pub(crate) struct OldGateways(Mutex<BTreeMap<(IpAddr, Option<String>), Instant>>);

impl OldGateways {
    pub(crate) fn note_relayed(&self, address: IpAddr, user: Option<&str>, text: &str) {
        if text.starts_with(FRAME_START) {
            let mut heard = self.0.lock();
            heard.retain(|_, at| at.elapsed() < SILENCE);
            heard.insert((address, user.map(str::to_owned)), Instant::now());
        }
    }

    /// Returns the address of any running gateway. A node that has just `started` first waits for their frames.
    pub(crate) async fn find_any(&self, started: Instant) -> Option<IpAddr> {
        tokio::time::sleep_until(started + SILENCE).await;
        self.find(|_, _| true)
    }

    /// Returns whether a running gateway has this address and login. A node that has just `started` first waits for
    /// its frame.
    pub(crate) async fn has(&self, started: Instant, address: IpAddr, user: Option<&str>) -> bool {
        tokio::time::sleep_until(started + FIRST_FRAME).await;
        self.find(|of, login| (of, login) == (address, user)).is_some()
    }

    fn find(&self, is_wanted: impl Fn(IpAddr, Option<&str>) -> bool) -> Option<IpAddr> {
        (self.0.lock().iter())
            .find(|((address, user), at)| at.elapsed() < SILENCE && is_wanted(*address, user.as_deref()))
            .map(|((address, _), _)| *address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_just_started_waits_for_a_gateways_first_frame() {
        let (gateways, address) = (OldGateways::default(), IpAddr::from([10, 0, 0, 1]));
        let relaying = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            gateways.note_relayed(address, None, FRAME_START);
        };
        let (is_found, ()) = tokio::join!(gateways.has(Instant::now(), address, None), relaying);
        assert!(is_found);
    }
}

//! Notices the gateways of earlier releases that serve users. Each prevents the switch to a log format that it does not
//! know, and admits nobody after that switch.
//!
//! Such a gateway does not name its version. But it relays a frame of presence to every node regularly, by which it is
//! recognised.

use std::{collections::BTreeMap, fmt, net::IpAddr, ops::RangeInclusive, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::chat::{message::AMENDMENTS_FORMAT, op::PARTICIPANTS_FORMAT};

/// A running gateway has connected to a new node and sent its first frame within this time. A caller waits longer for
/// an answer.
const FIRST_FRAME: Duration = Duration::from_millis(1_500);
/// A switch of the format waits longer for that frame, because it cannot be undone.
const FIRST_FRAME_BEFORE_SWITCH: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    V0_4,
    V0_5,
}

impl Release {
    fn of_frame(text: &str) -> Option<Self> {
        // Later gateways have a further key in their beacons.
        let is_beacon = [r#"{"relay":"muted","#, r#"{"relay":"listening","#]
            .iter()
            .any(|start| text.starts_with(start));
        if is_beacon && text.ends_with(r#""changes":[]}"#) {
            Some(Self::V0_5)
        } else {
            text.starts_with(r#"{"gateway":"#).then_some(Self::V0_4)
        }
    }

    /// A gateway counts as stopped after this long without a frame.
    fn silence(self) -> Duration {
        Duration::from_secs(match self {
            Self::V0_4 => 3,
            Self::V0_5 => 6,
        })
    }

    pub(crate) fn first_unknown_format(self) -> u32 {
        match self {
            Self::V0_4 => PARTICIPANTS_FORMAT,
            Self::V0_5 => AMENDMENTS_FORMAT,
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V0_4 => "0.4.0",
            Self::V0_5 => "0.5.0",
        })
    }
}

/// A gateway's release, address and login.
type Gateway = (Release, IpAddr, Option<String>);

/// When the last frame came from each gateway.
#[derive(Default)]
pub(crate) struct OldGateways(Mutex<BTreeMap<Gateway, Instant>>);

impl OldGateways {
    pub(crate) fn note_relayed(&self, address: IpAddr, user: Option<&str>, text: &str) {
        if let Some(release) = Release::of_frame(text) {
            let mut heard = self.0.lock();
            heard.retain(|(release, ..), at| at.elapsed() < release.silence());
            heard.insert((release, address, user.map(str::to_owned)), Instant::now());
        }
    }

    /// Returns a running gateway that cannot follow a switch through `formats`. A node that has just `started` first
    /// waits for their frames.
    pub(crate) async fn find_blocking(
        &self,
        started: Instant,
        formats: RangeInclusive<u32>,
    ) -> Option<(Release, IpAddr)> {
        let is_blocking = |release: &Release| formats.contains(&release.first_unknown_format());
        [Release::V0_4, Release::V0_5].into_iter().find(is_blocking)?;
        tokio::time::sleep_until(started + FIRST_FRAME_BEFORE_SWITCH).await;
        self.find(|(release, ..)| is_blocking(release))
    }

    /// Returns whether a running gateway has this release, address and login. A node that has just `started` first waits
    /// for its frame.
    pub(crate) async fn has(
        &self,
        started: Instant,
        release: Release,
        address: IpAddr,
        user: Option<&str>,
    ) -> bool {
        tokio::time::sleep_until(started + FIRST_FRAME).await;
        let wanted = (release, address, user.map(str::to_owned));
        self.find(|gateway| *gateway == wanted).is_some()
    }

    fn find(&self, is_wanted: impl Fn(&Gateway) -> bool) -> Option<(Release, IpAddr)> {
        (self.0.lock().iter())
            .find(|(gateway, at)| at.elapsed() < gateway.0.silence() && is_wanted(gateway))
            .map(|((release, address, _), _)| (*release, *address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_just_started_waits_for_a_gateways_first_frame() {
        let gateways = OldGateways::default();
        let relaying = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            gateways.note_relayed(ADDRESS, None, r#"{"gateway":7}"#);
        };
        let (is_found, ()) = tokio::join!(
            gateways.has(Instant::now(), Release::V0_4, ADDRESS, None),
            relaying
        );
        assert!(is_found);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gateway_of_0_5_0_blocks_only_format_8_and_only_while_it_runs() {
        let gateways = OldGateways::default();
        let started = Instant::now();
        let beacon = r#"{"relay":"muted","gateway":7,"number":0,"wants":[],"changes":[]"#;
        gateways.note_relayed(ADDRESS, None, &format!(r#"{beacon},"log_format":8}}"#));
        assert_eq!(gateways.find_blocking(started, 7..=8).await, None);
        gateways.note_relayed(ADDRESS, None, &format!("{beacon}}}"));
        assert_eq!(gateways.find_blocking(started, 7..=7).await, None);
        assert_eq!(
            gateways.find_blocking(started, 8..=8).await,
            Some((Release::V0_5, ADDRESS))
        );
        tokio::time::sleep(Release::V0_5.silence()).await;
        assert_eq!(gateways.find_blocking(started, 8..=8).await, None);
    }
}

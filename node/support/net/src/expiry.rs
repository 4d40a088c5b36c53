//! Reports certificates that expire soon, in the same way for a node and a gateway.

use std::time::Duration;

use wiber_tls::Expiry;

/// The interval between two checks. The check is repeated because a reload can replace the certificates.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Returns the warnings about the certificates of `owner`.
pub fn warnings(expiries: &[Expiry], owner: &str) -> Vec<String> {
    expiries
        .iter()
        .filter_map(|expiry| expiry.warning(owner))
        .collect()
}

/// Returns when the first of the certificates expires, in Unix seconds.
pub fn earliest_s(expiries: &[Expiry]) -> Option<u64> {
    expiries.iter().map(|expiry| expiry.at_s).min()
}

/// Passes each new warning to `report`. A warning's text changes daily, so it is reported once a day. Runs forever.
pub async fn watch(warnings: impl Fn() -> Vec<String>, report: fn(&str)) {
    let mut reported = Vec::new();
    loop {
        let now = warnings();
        for warning in now.iter().filter(|warning| !reported.contains(*warning)) {
            report(warning);
        }
        reported = now;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

//! The cluster's verdict in words, for the leader's line of `wiber status`.

use wiber_protocol::status::{Outlook, Verdict};

/// Returns the verdict as text: whether the cluster stores messages, how many more nodes it can lose, and which voters
/// have trouble.
pub(super) fn remarks(verdict: &Verdict) -> Vec<String> {
    let outlook = match verdict.outlook {
        Outlook::Stores => match verdict.may_fail {
            0 => format!("stores messages, but not without {}", verdict.needed.join(" or ")),
            1 => "stores messages; any 1 node may fail".to_owned(),
            count => format!("stores messages; any {count} nodes may fail"),
        },
        Outlook::CatchingUp => "stores no messages until a follower has caught up".to_owned(),
        Outlook::DiskFull => "stores no messages: no majority has disk space".to_owned(),
        Outlook::Electing => "stores no messages while the leader changes".to_owned(),
        Outlook::LeaderCutOff => "stores no messages: the others can elect a new leader".to_owned(),
        Outlook::NoMajority => "stores no messages: no node has a majority".to_owned(),
        Outlook::Unknown => return Vec::new(),
    };
    let troubles =
        (verdict.voters.iter()).filter_map(|voter| Some(format!("{} {}", voter.id, voter.trouble?.words())));
    std::iter::once(outlook).chain(troubles).collect()
}

//! The claims of the two kinds of token: one for a connection, and one for a subscription.

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use wiber_protocol::conversation::check_person;

use super::{
    keys::Keys,
    refusal::Refusal,
    rights::{Capability, RightSet},
};

/// Maximum size of a token's `info` claim. It is limited because every gateway stores the `info` of each client that is
/// online.
const MAX_INFO_BYTES: usize = 1 << 10;
/// How far in the future a token's issue time (`iat`) can be. Removing a user revokes only the tokens issued before the
/// removal, so a token with a future `iat` would survive the removal.
const MAX_IAT_AHEAD_MS: i64 = 10_000;
/// The latest accepted `exp`: the year 10000. A later value is almost certainly in milliseconds instead of seconds, so
/// the token would never expire.
const LATEST_EXP_MS: i64 = 253_402_300_800_000;
/// An SDK is told to refresh its token this long before `exp`. A short-lived token is instead refreshed after three
/// quarters of its remaining time.
const REFRESH_MARGIN_MS: i64 = 30_000;
/// Upper limit for the refresh delay that is sent to an SDK. The timers of some SDKs overflow beyond 2³¹ ms.
const MAX_TTL_S: u32 = 2_000_000;

/// A timestamp from a token's claim, converted to Unix milliseconds. The claim itself is in seconds, with an optional
/// fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnixMs(pub i64);

impl<'de> Deserialize<'de> for UnixMs {
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Self((f64::deserialize(from)? * 1e3) as i64))
    }
}

#[derive(Deserialize)]
pub(super) struct Claims {
    pub sub: String,
    pub exp: UnixMs,
    iat: Option<UnixMs>,
    info: Option<Value>,
    /// If `false`, the user gets no automatic rights in their own conversations.
    pub conversations: Option<bool>,
    pub caps: Option<Vec<Capability>>,
    /// The gateway subscribes the socket to these channels.
    pub channels: Option<Vec<String>>,
    /// Only a subscription token has this claim.
    channel: Option<String>,
    pub allow: Option<RightSet>,
}

/// Finds the first malformed claim, and returns the rule that it breaks.
fn broken_claim_rule(given: &Value) -> &'static str {
    let rules = [
        ("exp", "`exp` must be a number"),
        ("iat", "`iat` must be a number"),
        ("conversations", "`conversations` must be true or false"),
        (
            "caps",
            "`caps` must be a list of {channels: [..], allow: [sub|pub|hst|prs], match?: wildcard}",
        ),
        ("channels", "`channels` must be a list of strings"),
        ("channel", "`channel` must be a string"),
        ("allow", "`allow` must be a list of sub, pub, hst and prs"),
    ];
    let is_wrong = |name: &str| {
        Claims::deserialize(serde_json::json!({"sub": "", "exp": 0, name: given[name]})).is_err()
    };
    rules
        .into_iter()
        .find(|(name, _)| is_wrong(name))
        .map_or("`sub` must be a string", |(_, rule)| rule)
}

impl Claims {
    /// Verifies a connection token if `channel` is `None`, and otherwise a subscription token for `channel`.
    pub(super) fn verify(
        keys: &Keys,
        token: &str,
        channel: Option<&str>,
        now_ms: i64,
    ) -> Result<Self, Refusal> {
        let given: Value = keys.verify(token)?;
        let claims =
            Self::deserialize(&given).map_err(|_| Refusal::invalid_token(broken_claim_rule(&given)))?;
        let fault = if claims.channel.as_deref() != channel {
            match channel {
                Some(_) => "the claim `channel` must name this channel",
                None => "a token with the claim `channel` opens no connection",
            }
        } else if check_person(&claims.sub).is_err() {
            "`sub` has 1 to 244 bytes and no control characters"
        } else if claims
            .iat
            .is_some_and(|issued| issued.0 > now_ms + MAX_IAT_AHEAD_MS)
        {
            "`iat` is in the future; it counts seconds"
        } else if claims.info().is_some_and(|info| info.len() > MAX_INFO_BYTES) {
            "`info` has at most 1024 bytes"
        } else if claims.exp.0 > LATEST_EXP_MS {
            "`exp` counts seconds, not milliseconds"
        } else if claims.exp.0 <= now_ms {
            return Err(Refusal::EXPIRED_TOKEN);
        } else {
            return Ok(claims);
        };
        Err(Refusal::invalid_token(fault))
    }

    pub(super) fn issued_s(&self) -> Option<i64> {
        self.iat.map(|issued| issued.0.div_euclid(1_000))
    }

    /// Returns the claim `info` as JSON on one line.
    pub(super) fn info(&self) -> Option<String> {
        self.info.as_ref().map(Value::to_string)
    }

    /// Returns the number of seconds until an SDK should refresh the token. This leaves a margin, so that the new token
    /// arrives before `exp`.
    pub(super) fn ttl_s(&self, now_ms: i64) -> u32 {
        let left_ms = self.exp.0.saturating_sub(now_ms).max(0);
        let ttl_s = (left_ms - (left_ms / 4).min(REFRESH_MARGIN_MS)) / 1_000;
        u32::try_from(ttl_s).unwrap_or(MAX_TTL_S).clamp(1, MAX_TTL_S)
    }
}

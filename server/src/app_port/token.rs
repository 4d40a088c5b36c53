//! The claims of the two kinds of token: one for a connection, and one for a subscription.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use wiber_protocol::chat::{
    calls::Call, conversation::check_person, labels::Json, portable::check_portable, raw::RawJson,
};

use super::{
    keys::Keys,
    refusal::Refusal,
    rights::{Capability, RightSet},
    warnings::{refuse_signed, tell_of_refused_token, warn_once},
};

/// Maximum size of a token's `info` claim. It is limited because every gateway stores the `info` of each client that is
/// online.
const MAX_INFO_BYTES: usize = 1 << 10;
/// How far in the future `iat` and `nbf` can be, in case the backend's clock is ahead.
const MAX_AHEAD_MS: i64 = 10_000;
/// The latest accepted `exp`: the year 10000. A later value is almost certainly in milliseconds instead of seconds, so
/// the token would never expire.
const LATEST_EXP_MS: i64 = 253_402_300_800_000;
/// An SDK is told to refresh its token this long before `exp`. A short-lived token is instead refreshed after three
/// quarters of its remaining time.
const REFRESH_MARGIN_MS: i64 = 30_000;
/// Upper limit for the refresh delay that is sent to an SDK. The timers of some SDKs overflow beyond 2³¹ ms.
const MAX_TTL_S: u32 = 2_000_000;
/// The claims of Centrifugo that have no effect in Wiber, each with advice.
const LACKING_CLAIMS: [(&str, &str); 9] = [
    ("subs", "list the channels in `channels`"),
    ("b64info", "use `info` in the connection token"),
    ("data", "send it as a message"),
    ("b64data", "send it as a message"),
    (
        "override",
        "the rights `prs` and `hst` decide about presence and recovery",
    ),
    ("meta", "Wiber has no proxies that could get it"),
    ("labels", "Wiber does not label connections"),
    (
        "iss",
        "every issuer with a key is accepted, so use --app-audience to tell tokens apart",
    ),
    (
        "jti",
        "single tokens cannot be revoked, so use `wiber users remove`",
    ),
];
const CONNECTION_CLAIMS: &[&str] = &["info", "conversations", "caps", "channels", "calls"];
const SUBSCRIPTION_CLAIMS: &[&str] = &["allow", "client"];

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
    exp: UnixMs,
    /// When the connection or subscription ends, instead of at `exp`. 0 means never.
    expire_at: Option<UnixMs>,
    iat: Option<UnixMs>,
    nbf: Option<UnixMs>,
    #[serde(skip)]
    info: Option<Json>,
    /// If `false`, the user gets no automatic rights in their own conversations.
    pub conversations: Option<bool>,
    pub caps: Option<Vec<Capability>>,
    /// The gateway subscribes the socket to these channels.
    pub channels: Option<BTreeSet<String>>,
    /// Any value is accepted, because the claim is newer than the port, and a token may have it for another purpose.
    calls: Option<Value>,
    /// Only a subscription token has this claim.
    channel: Option<String>,
    pub allow: Option<RightSet>,
    /// The id of the only socket that may use this subscription token.
    client: Option<Value>,
}

/// Finds the first malformed claim, and returns the rule that it breaks.
fn broken_claim_rule(given: &Value) -> &'static str {
    let rules = [
        ("exp", "`exp` must be a number"),
        ("expire_at", "`expire_at` must be a number"),
        ("iat", "`iat` must be a number"),
        ("nbf", "`nbf` must be a number"),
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

/// A device that has slept through a change of keys comes back with an expired token, and must fetch a new one. Its
/// claims are not verified, so they only choose between two refusals.
fn refuse_unknown_signature(token: &str, now_ms: i64) -> Refusal {
    match jsonwebtoken::dangerous::insecure_decode::<Claims>(token) {
        Ok(decoded) if decoded.claims.exp.0.min(decoded.claims.expires_ms()) <= now_ms => {
            Refusal::EXPIRED_TOKEN
        }
        _ => Refusal::invalid_token("no key of the gateway has signed it"),
    }
}

fn warn_of_ignored_claims(given: &Value, is_for_subscription: bool) {
    let (misplaced, advice) = if is_for_subscription {
        (CONNECTION_CLAIMS, "it works only in a connection token")
    } else {
        (SUBSCRIPTION_CLAIMS, "it works only in a subscription token")
    };
    for (claim, advice) in misplaced
        .iter()
        .map(|claim| (*claim, advice))
        .chain(LACKING_CLAIMS)
    {
        if !given[claim].is_null() {
            warn_once(
                claim,
                format_args!("a token has the claim `{claim}`, which Wiber ignores: {advice}"),
            );
        }
    }
}

impl Claims {
    /// Verifies a connection token if `channel` is `None`, and otherwise a subscription token for `channel`.
    pub(super) fn verify(
        keys: &Keys,
        token: &str,
        channel: Option<&str>,
        now_ms: i64,
    ) -> Result<Self, Refusal> {
        let written: BTreeMap<String, RawJson> = keys
            .verify(token)?
            .ok_or_else(|| refuse_unknown_signature(token, now_ms))?;
        // A claim that does not parse becomes an empty object, which breaks the rule of each claim that has one.
        let parsed = |raw: &RawJson| raw.get().parse().unwrap_or_else(|_| serde_json::json!({}));
        let given: Value = written.iter().map(|(name, raw)| (name, parsed(raw))).collect();
        let mut claims = Self::deserialize(&given).map_err(|_| refuse_signed(broken_claim_rule(&given)))?;
        claims.info = written
            .get("info")
            .filter(|raw| raw.get() != "null")
            .map(Json::from);
        warn_of_ignored_claims(&given, claims.channel.is_some());
        let start_ms = claims
            .iat
            .iter()
            .chain(&claims.nbf)
            .map(|at| at.0)
            .fold(now_ms, i64::max);
        let (is_early, end_ms) = (
            start_ms > now_ms + MAX_AHEAD_MS,
            claims.exp.0.min(claims.expires_ms()),
        );
        let fault = if claims.channel.as_deref() != channel {
            match channel {
                Some(_) => "the claim `channel` must name this channel",
                None => "a token with the claim `channel` opens no connection",
            }
        } else if check_person(&claims.sub).is_err() {
            "`sub` has 1 to 244 bytes and no control characters"
        } else if is_early && start_ms >= end_ms {
            "`iat` or `nbf` is after the token's end; they count seconds"
        } else if claims
            .info
            .as_ref()
            .is_some_and(|info| info.counted_bytes() > MAX_INFO_BYTES)
        {
            "`info` has at most 1024 bytes"
        } else if claims
            .info()
            .is_some_and(|info| check_portable(info.as_bytes()).is_err())
        {
            "`info` has over 64 levels, a key twice, a huge number or broken Unicode"
        } else if claims.exp.0 > LATEST_EXP_MS {
            "`exp` counts seconds, not milliseconds"
        } else if claims.expire_at.is_some_and(|at| at.0 > LATEST_EXP_MS) {
            "`expire_at` counts seconds, not milliseconds"
        } else if end_ms <= now_ms {
            tell_of_refused_token(
                "it has expired. If new tokens do so, check the clocks of the backend and of this gateway",
            );
            return Err(Refusal::EXPIRED_TOKEN);
        } else if is_early {
            warn_once(
                "early token",
                format_args!(
                    "a token's `iat` or `nbf` is {} s ahead, so its user must wait, and a removal can miss it; check \
                 the clocks of the backend and of this gateway",
                    (start_ms - now_ms) / 1_000
                ),
            );
            return Err(Refusal::EARLY_TOKEN);
        } else {
            return Ok(claims);
        };
        Err(refuse_signed(fault))
    }

    /// Returns when the connection or subscription ends, or `i64::MAX` if it never does.
    pub(super) fn expires_ms(&self) -> i64 {
        match self.expire_at {
            Some(UnixMs(0)) => i64::MAX,
            at => at.unwrap_or(self.exp).0,
        }
    }

    /// Returns whether the socket with this id may use the subscription token.
    pub(super) fn is_for_client(&self, id: &str) -> bool {
        self.client
            .as_ref()
            .and_then(Value::as_str)
            .is_none_or(|named| named.is_empty() || named == id)
    }

    /// Returns the calls that need the claim `calls`, and that it names.
    pub(super) fn calls(&self) -> Vec<&'static str> {
        let Some(claim) = &self.calls else {
            return Vec::new();
        };
        let guarded: Vec<&str> = Call::of_users()
            .filter(|(_, rules)| rules.needs_claim)
            .map(|(call, _)| call.name)
            .collect();
        let names = claim.as_array().map_or(&[][..], Vec::as_slice);
        if !claim.is_array() || names.iter().any(|name| guarded.iter().all(|known| name != known)) {
            warn_once(
                "unknown call",
                format_args!(
                    "a token's claim `calls` must be a list of {}; ignoring the rest",
                    guarded.join(", ")
                ),
            );
        }
        guarded
            .into_iter()
            .filter(|known| names.iter().any(|name| name == known))
            .collect()
    }

    pub(super) fn issued_s(&self) -> Option<i64> {
        self.iat.map(|issued| issued.0.div_euclid(1_000))
    }

    /// Returns the claim `info` as JSON on one line.
    pub(super) fn info(&self) -> Option<String> {
        self.info.as_ref().map(|info| info.as_str().to_owned())
    }

    /// Returns the number of seconds until an SDK should refresh the token. This leaves a margin, so that the new token
    /// arrives in time. Returns 0 if no refresh is needed.
    pub(super) fn ttl_s(&self, now_ms: i64) -> u32 {
        if self.expires_ms() == i64::MAX {
            return 0;
        }
        let left_ms = self.expires_ms().saturating_sub(now_ms).max(0);
        let ttl_s = (left_ms - (left_ms / 4).min(REFRESH_MARGIN_MS)) / 1_000;
        u32::try_from(ttl_s).unwrap_or(MAX_TTL_S).clamp(1, MAX_TTL_S)
    }
}

//! Finds out when the certificates of a file expire.
//!
//! rustls reveals an expiry date only when it refuses a server's certificate, and it ignores the expiry of a CA. Clients
//! with other TLS libraries do check the CA's expiry. So this module reads the date from each certificate (RFC 5280, section
//! 4.1).

use std::path::Path;

use der::{
    Decode as _, Tagged as _,
    asn1::{AnyRef, GeneralizedTime, UtcTime},
};
use rustls::pki_types::{CertificateDer, UnixTime};

const DAY_S: u64 = 86_400;
/// A certificate that expires within this time should be renewed.
pub(crate) const RENEW_WITHIN_S: u64 = 30 * DAY_S;

/// The end of the validity of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// In Unix seconds.
    pub at_s: u64,
    /// A description of the certificate, for warnings.
    what: String,
    way_out: &'static str,
}

impl Expiry {
    /// Returns the expiry of a program's own certificate, and the earliest expiry among its intermediate certificates.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>], path: &Path, way_out: &'static str) -> Vec<Self> {
        let own = chain.first().and_then(|own| not_after_s(own)).map(|at_s| Self {
            at_s,
            what: "certificate".to_owned(),
            way_out,
        });
        let intermediate = Self::earliest(chain, 1, "intermediate", path, "get a new chain from the CA");
        own.into_iter().chain(intermediate).collect()
    }

    /// Returns the earliest expiry among these certificate authorities.
    pub(crate) fn of_authorities(all: &[CertificateDer<'_>], path: &Path) -> Option<Self> {
        let way_out = "replace it, or remove it if nothing depends on it. `wiber certs` renews its own CA if ca.pem is missing";
        Self::earliest(all, 0, "CA", path, way_out)
    }

    fn earliest(
        all: &[CertificateDer<'_>],
        skipped: usize,
        kind: &str,
        path: &Path,
        way_out: &'static str,
    ) -> Option<Self> {
        let ends = all.iter().zip(1_usize..).skip(skipped);
        let (at_s, number) = ends
            .filter_map(|(one, number)| Some((not_after_s(one)?, number)))
            .min()?;
        Some(Self {
            at_s,
            what: format!("{kind} certificate (number {number} in {})", path.display()),
            way_out,
        })
    }

    /// Returns a warning if the certificate has expired or expires within 30 days. The text counts the remaining days,
    /// so it changes once a day. `owner` names the certificate's holder in the text.
    pub fn warning(&self, owner: &str) -> Option<String> {
        let left_s = self.at_s.saturating_sub(UnixTime::now().as_secs());
        let when = match left_s.div_ceil(DAY_S) {
            _ if left_s >= RENEW_WITHIN_S => return None,
            0 => "has expired".to_owned(),
            1 => "expires within a day".to_owned(),
            days => format!("expires within {days} days"),
        };
        Some(format!("{owner}'s {} {when}; {}", self.what, self.way_out))
    }
}

/// Returns the end of a certificate's validity in Unix seconds. Returns `None` for a malformed certificate, which the TLS
/// handshake will report.
fn not_after_s(certificate: &[u8]) -> Option<u64> {
    let parts = Vec::<AnyRef<'_>>::from_der(certificate).ok()?;
    let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
    // Skip the fields before the validity: the optional version, the serial number, the algorithm and the issuer.
    let has_version = fields.first()?.tag().is_context_specific();
    let validity: Vec<AnyRef<'_>> = fields.get(usize::from(has_version) + 3)?.decode_as().ok()?;
    let not_after = validity.get(1)?;
    let since_1970 = match not_after.decode_as::<UtcTime>() {
        Ok(time) => time.to_unix_duration(),
        Err(_) => not_after.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_1970.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_TAG: u8 = 0xa0;
    const UTC_TIME_TAG: u8 = 0x17;

    #[test]
    fn both_forms_of_a_time_are_read_with_and_without_a_version() {
        let der = |tag: u8, content: &[u8]| [&[tag, u8::try_from(content.len()).unwrap()], content].concat();
        for (version, tag, time, expected) in [
            (
                der(VERSION_TAG, &[2, 1, 2]),
                UTC_TIME_TAG,
                "240229123456Z",
                1_709_210_096,
            ),
            (Vec::new(), UTC_TIME_TAG, "991231235959Z", 946_684_799),
            (Vec::new(), 0x18, "40960101000000Z", 67_090_118_400),
        ] {
            let validity = [der(UTC_TIME_TAG, b"700101000000Z"), der(tag, time.as_bytes())].concat();
            let fields = [
                version,
                der(2, &[1]),
                der(0x30, &[]),
                der(0x30, &[]),
                der(0x30, &validity),
            ];
            let certificate = der(0x30, &der(0x30, &fields.concat()));
            assert_eq!(not_after_s(&certificate), Some(expected));
            assert_eq!(not_after_s(&certificate[..certificate.len() - 1]), None);
        }
    }
}

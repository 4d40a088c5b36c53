//! When the certificates of a file expire.
//!
//! rustls reveals the validity only of a certificate that it refuses as a server's, and ignores that of a CA. Clients with
//! other TLS libraries do not ignore it. So this module reads the few fields itself (RFC 5280, section 4.1).

use std::path::Path;

use rustls::pki_types::{CertificateDer, UnixTime};

const DAY_S: u64 = 86_400;
/// A certificate that expires within this time should be renewed.
pub(crate) const RENEW_WITHIN_S: u64 = 30 * DAY_S;

const VERSION_TAG: u8 = 0xa0;
const UTC_TIME_TAG: u8 = 0x17;

/// The end of the validity of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// In Unix seconds.
    pub at_s: u64,
    /// Which certificate it is.
    what: String,
    way_out: &'static str,
}

impl Expiry {
    /// Returns the expiry of a program's own certificate, and that of its first intermediate certificate to expire.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>], path: &Path, way_out: &'static str) -> Vec<Self> {
        let own = chain.first().and_then(|own| not_after_s(own)).map(|at_s| Self {
            at_s,
            what: "certificate".to_owned(),
            way_out,
        });
        let intermediate = Self::earliest(chain, 1, "intermediate", path, "get a new chain from the CA");
        own.into_iter().chain(intermediate).collect()
    }

    /// Returns the expiry of the first of these certificate authorities to expire.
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

    /// Returns a warning from 30 days before the end on. It changes once a day. `owner` has the certificate.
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

/// Takes the next DER element from `input`, and returns its tag and its content.
fn element<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&[tag, first], rest) = input.split_first_chunk()?;
    let (length, rest) = if first < 0x80 {
        (first.into(), rest)
    } else {
        let (digits, rest) = rest.split_at_checked((first - 0x80).into())?;
        let next = |length: usize, digit: &u8| length.checked_mul(256)?.checked_add((*digit).into());
        (digits.iter().try_fold(0, next)?, rest)
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some((tag, content))
}

/// Returns the end of a certificate's validity in Unix seconds. `None` if it is malformed, which a handshake reports.
fn not_after_s(mut certificate: &[u8]) -> Option<u64> {
    let (_, mut signed) = element(&mut certificate)?;
    let (_, mut fields) = element(&mut signed)?;
    // Before the validity: the optional version, the serial number, the algorithm and the issuer.
    let before = if fields.first() == Some(&VERSION_TAG) {
        4
    } else {
        3
    };
    for _ in 0..before {
        element(&mut fields)?;
    }
    let (_, mut validity) = element(&mut fields)?;
    element(&mut validity)?;
    let (tag, time) = element(&mut validity)?;
    let text = str::from_utf8(time).ok()?;
    let (year, rest) = text.split_at_checked(if tag == UTC_TIME_TAG { 2 } else { 4 })?;
    let year = match year.parse().ok()? {
        short @ 0..50 => 2_000 + short,
        short @ 50..100 => 1_900 + short,
        year => year,
    };
    let field = |at: usize| rest.get(2 * at..2 * at + 2)?.parse::<u64>().ok();
    let seconds = days_since_1970(year, field(0)?, field(1)?) * DAY_S;
    Some(seconds + field(2)? * 3_600 + field(3)? * 60 + field(4)?)
}

/// Returns 0 for an earlier date.
fn days_since_1970(year: u64, month: u64, day: u64) -> u64 {
    // In a year that begins with March, the leap day is the last one.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    days.saturating_sub(719_469)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_time_are_read_with_and_without_a_version() {
        let der =
            |tag: u8, content: &[u8]| [&[tag, 0x81, u8::try_from(content.len()).unwrap()], content].concat();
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

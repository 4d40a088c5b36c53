//! Classifies the errors of an S3 server, and computes the pause before the next attempt.

use std::time::Duration;

use bytes::Bytes;
use hyper::{Response, header::RETRY_AFTER};

use super::proxy::LOGIN_HINT;

/// The error codes of transient failures. A request that fails with one of these codes is retried even if the HTTP
/// status is below 500.
const TRANSIENT_CODES: [&str; 12] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "TooManyRequests",
];
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The file does not exist.
    Missing,
    /// The server is throttling requests, or has a temporary fault.
    Passing,
    /// The credentials have expired or are unknown.
    Credentials,
    /// The credentials lack a permission. Some servers also return this error for expired credentials.
    Denied,
    /// The request is wrong, for example in its bucket or region.
    Lasting,
}

pub(super) struct Refusal {
    pub cause: Cause,
    pub reason: String,
    /// The pause that the server asks for.
    pub pause: Duration,
}

impl Refusal {
    pub(super) fn from_response(answer: &Response<Bytes>, answerer: &str, is_deletion: bool) -> Self {
        let (status, text) = (answer.status().as_u16(), String::from_utf8_lossy(answer.body()));
        let field = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
        let [code, message] = ["Code", "Message"].map(|name| field(name).unwrap_or_default());
        let cause = match status {
            404 if code == "NoSuchKey" || (code.is_empty() && is_deletion) => Cause::Missing,
            408 | 429 | 500 | 502.. => Cause::Passing,
            _ if TRANSIENT_CODES.iter().any(|passing| code.contains(passing)) => Cause::Passing,
            _ if code.contains("Token") || matches!(code, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => {
                Cause::Credentials
            }
            401 | 403 => Cause::Denied,
            _ => Cause::Lasting,
        };
        let hint = match status {
            407 => LOGIN_HINT,
            301 | 307 => "; set AWS_REGION to the bucket's region",
            _ if message.to_lowercase().contains("virtual") => "; set AWS_S3_ADDRESSING_STYLE=virtual",
            _ => "",
        };
        let seconds = answer
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        Self {
            cause,
            reason: format!("{answerer} answers {status} {code} {message}")
                .trim_end()
                .to_owned()
                + hint,
            pause: LONGEST_PAUSE.min(Duration::from_secs(seconds.unwrap_or(0))),
        }
    }
}

/// Returns the pause after `failures` earlier failures. The pause doubles each time, and is randomised so that parallel
/// requests spread out.
pub(super) fn backoff(failures: u32) -> Duration {
    let longest = LONGEST_PAUSE.min(FIRST_PAUSE * (1 << failures.min(16)));
    longest.mul_f64(rand::random_range(0.5..1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_counts_as_well_as_the_status() {
        for (status, code, cause) in [
            (503, "SlowDown", Cause::Passing),
            (429, "", Cause::Passing),
            (400, "KMS.ThrottlingException", Cause::Passing),
            (409, "OperationAborted", Cause::Passing),
            (400, "ExpiredToken", Cause::Credentials),
            (403, "AccessDenied", Cause::Denied),
            (404, "NoSuchKey", Cause::Missing),
            (404, "NoSuchBucket", Cause::Lasting),
            (501, "NotImplemented", Cause::Lasting),
        ] {
            let answer = Response::builder()
                .status(status)
                .body(format!("<Code>{code}</Code>").into());
            assert_eq!(
                Refusal::from_response(&answer.unwrap(), "the server", false).cause,
                cause,
                "{status} {code}"
            );
        }
    }
}

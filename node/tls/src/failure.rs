//! Describes why a TLS handshake failed, and distinguishes permanent failures from failures that are worth a retry.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Returns whether `error` says that a certificate or a password was refused. A retry would then fail as well.
pub fn is_denied(error: &io::Error) -> bool {
    // Exclude errors from the operating system. It also reports `PermissionDenied` when a firewall blocks a connection.
    error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none()
}

pub(crate) fn denied_error(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

pub(crate) fn needs_tls_error() -> io::Error {
    denied_error(
        "untrusted: a password is not sent without TLS; name the cluster's ca.pem (--tls-ca)".to_owned(),
    )
}

/// Replaces a TLS error by an error that names the cause and the fix. Returns other errors unchanged.
pub fn explain(error: io::Error) -> io::Error {
    match tls_error(&error) {
        None => error,
        // Do not report this failure as permanent. A TLS port also answers in plain text while it is at its limit of
        // connections, so a retry may succeed.
        Some(Error::InvalidMessage(_)) => io::Error::other(
            "the answer is not TLS: the node runs without `tls:`, or has too many connections",
        ),
        Some(error) => denied_error(format!("untrusted: {}", describe_error(error))),
    }
}

/// Returns whether this handshake error suggests that the port does not speak TLS.
pub(crate) fn is_plain_port(error: &io::Error) -> bool {
    matches!(
        tls_error(error),
        None | Some(Error::InvalidMessage(_) | Error::AlertReceived(AlertDescription::HandshakeFailure))
    )
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => match error {
            CertificateError::ExpiredContext { .. } => {
                "the node's certificate has expired; renew it, for example with `wiber certs`".to_owned()
            }
            CertificateError::NotValidYetContext { .. } => {
                "the node's certificate is not valid yet; check this machine's clock".to_owned()
            }
            CertificateError::NotValidForNameContext { expected, .. } => format!(
                "the node's certificate is not for the host {}; use the host in cluster.yaml, or renew the certificate",
                expected.to_str()
            ),
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "the node's certificate is signed by another CA; use the same ca.pem everywhere".to_owned()
            }
            other => format!("the node's certificate is invalid: {other}"),
        },
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "the node does not offer TLS; restart it with `tls:` in cluster.yaml, or connect without TLS"
                .to_owned()
        }
        Error::AlertReceived(alert) => {
            format!(
                "the other side ended the handshake ({alert:?}); check this node's certificate, and ca.pem there"
            )
        }
        other => other.to_string(),
    }
}

//! TLS for requests to web servers, which trusts what curl does.

use std::{error, io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use crate::{connector::client_config_builder, files::provider};

/// Returns the settings for a client that trusts `roots`.
pub fn web_config(roots: Vec<CertificateDer<'static>>) -> io::Result<ClientConfig> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots.iter().cloned());
    let store = Arc::new(store);
    let mut config = client_config_builder(store.clone()).with_no_client_auth();
    if !store.is_empty() {
        let usual = WebPkiServerVerifier::builder_with_provider(store, provider()).build();
        let verifier = Verifier {
            usual: usual.map_err(io::Error::other)?,
            roots,
        };
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
    }
    Ok(config)
}

/// Describes the innermost cause of `error`. The outer ones have the URL, which can hold a secret.
/// `ca_variable` names the file of trusted certificates.
pub fn web_failure(mut error: &(dyn error::Error + 'static), ca_variable: &str) -> String {
    loop {
        // `source` skips the error that an I/O error wraps.
        let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        match wrapped
            .map(|inner| inner as &dyn error::Error)
            .or_else(|| error.source())
        {
            Some(inner) => error = inner,
            None => break,
        }
    }
    match error.downcast_ref() {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            format!(
                "no trusted CA has signed its certificate; name the CA's certificate, or this one, in {ca_variable}"
            )
        }
        Some(Error::InvalidCertificate(fault @ CertificateError::NotValidForNameContext { .. })) => {
            format!("{fault}; the certificate must have the URL's host in its subjectAltName")
        }
        Some(Error::InvalidMessage(_)) => "the answer is not TLS; use http:// for this port".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns whether the subject of `certificate` has `name` as its common name (RFC 5280, section 4.1.2.6).
fn has_common_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    /// The object identifier 2.5.4.3 in DER. The tag and the length of the text follow it.
    const COMMON_NAME: &[u8] = &[0x06, 0x03, 0x55, 0x04, 0x03];
    let is_name = |part: &[u8]| match part.strip_prefix(COMMON_NAME) {
        Some([_, length, text @ ..]) => {
            usize::from(*length) == name.len() && text.eq_ignore_ascii_case(name.as_bytes())
        }
        _ => false,
    };
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|parsed| {
        parsed
            .subject()
            .windows(COMMON_NAME.len() + 2 + name.len())
            .any(is_name)
    })
}

/// Also accepts a server whose own certificate is one of the roots. `openssl req -x509` marks its certificate as a CA,
/// which `webpki` refuses for a server. If such a certificate has no `subjectAltName`, its common name counts.
#[derive(Debug)]
struct Verifier {
    usual: Arc<WebPkiServerVerifier>,
    roots: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict = match self.usual.verify_server_cert(own, intermediates, name, ocsp, now) {
            // `webpki` has checked the certificate's dates before it finds this fault.
            Err(Error::InvalidCertificate(CertificateError::Other(fault)))
                if fault.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
            {
                if !self.roots.contains(own) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(own)?, name)
                    .map(|()| ServerCertVerified::assertion())
            }
            other => other,
        };
        match verdict {
            // The name is checked last, so the certificate is otherwise valid.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) if presented.is_empty()
                && self.roots.contains(own)
                && has_common_name(own, &name.to_str()) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

//! Makes the certificates of a cluster's own CA, for `wiber certs` and for nodes that sign their own.

use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use wiber_protocol::config::{ConfigFile, NodeEntry};

pub const DAY: Duration = Duration::from_hours(24);

/// A CA with its key.
pub struct Authority(Issuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// Returns a new key in PEM.
pub fn new_key() -> Result<String, Error> {
    Ok(new_pair()?.serialize_pem())
}

/// Returns the names and addresses under which `node` is reached.
pub fn hosts_of<'a>(node: &'a NodeEntry, config: &'a ConfigFile) -> Vec<&'a str> {
    let hosts = [&node.host]
        .into_iter()
        .chain(&node.advertise)
        .chain(&config.aliases);
    hosts.map(|host| wiber_names::bare(host)).collect()
}

impl Authority {
    pub fn from_key(pem: &str) -> Result<Self, Error> {
        Ok(Self(Issuer::new(ca_params(DAY)?, KeyPair::from_pem(pem)?)))
    }

    /// Returns the CA's own certificate in PEM.
    pub fn certificate(&self, lifetime: Duration) -> Result<String, Error> {
        Ok(ca_params(lifetime)?.self_signed(self.0.key())?.pem())
    }

    /// Makes a new key and a certificate for the node `id`.
    pub fn issue(&self, id: &str, hosts: &[&str], lifetime: Duration) -> Result<Issued, Error> {
        // Add the loopback names, so that the certificate also works through a forwarded port.
        let all = hosts.iter().chain(&["localhost", "127.0.0.1", "::1"]);
        let mut hosts: Vec<_> = all.map(|host| (*host).to_owned()).collect();
        hosts.sort();
        hosts.dedup();
        let mut params = params(&format!("Wiber node {id}"), hosts, lifetime)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let pair = new_pair()?;
        let certificate: Certificate = params.signed_by(&pair, &self.0)?;
        Ok(Issued {
            certificate: certificate.pem(),
            key: pair.serialize_pem(),
        })
    }
}

/// Returns the parameters of the CA's certificate. Never change the CA's name. New certificates name their issuer, and
/// must still match an existing `ca.pem`.
fn ca_params(lifetime: Duration) -> Result<CertificateParams, Error> {
    let mut params = params("Wiber development CA", Vec::new(), lifetime)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(name: &str, hosts: Vec<String>, lifetime: Duration) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().map_err(|_| Error::Time)?;
    // Backdate the certificate by a day, because the clocks of other machines may be behind.
    params.not_before = now - DAY;
    params.not_after = now + lifetime;
    Ok(params)
}

/// The default of `rcgen` is P-384, which makes each handshake slower.
fn new_pair() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

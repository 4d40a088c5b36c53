//! A certificate authority in two files, which signs the certificates of nodes.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use wiber_net::tls::NodeTls;
use wiber_protocol::config::{NodeEntry, TlsDir};

use super::files::{self, PUBLIC_FILE_MODE, SECRET_FILE_MODE, TempFile};

/// How long the CA's own certificate is valid.
pub(super) const CA_DAYS: u64 = 3_650;

pub(super) struct Authority<'a> {
    dir: &'a TlsDir,
    issuer: Issuer<'static, KeyPair>,
}

impl<'a> Authority<'a> {
    /// Writes the CA's certificate. Also writes a new key if the CA has none yet.
    pub(super) fn create(dir: &'a TlsDir) -> anyhow::Result<()> {
        if !dir.ca_key().exists() {
            TempFile::write(&dir.ca_key(), &new_key()?.serialize_pem(), SECRET_FILE_MODE)?.commit()?;
        }
        let certificate = ca_params()?.self_signed(Self::open(dir)?.issuer.key())?;
        TempFile::write(&dir.ca(), &certificate.pem(), PUBLIC_FILE_MODE)?.commit()
    }

    pub(super) fn open(dir: &'a TlsDir) -> anyhow::Result<Self> {
        let path = dir.ca_key();
        ensure!(
            path.exists(),
            "{} is missing; run this command on the machine where the CA was made",
            path.display()
        );
        let key = KeyPair::from_pem(&files::read(&path)?)
            .with_context(|| format!("{} is not a key of `wiber certs`", path.display()))?;
        Ok(Self {
            dir,
            issuer: Issuer::new(ca_params()?, key),
        })
    }

    /// Writes a new key and a new certificate for `node`.
    pub(super) fn issue(&self, node: &NodeEntry, hosts: Vec<&str>, days: u64) -> anyhow::Result<()> {
        let (id, host) = (&node.id, node.spec().host);
        // Add the loopback names, so that the certificate also works through a forwarded port.
        let mut hosts: Vec<_> = hosts
            .into_iter()
            .chain(["localhost", "127.0.0.1", "::1"])
            .map(str::to_owned)
            .collect();
        hosts.sort();
        hosts.dedup();
        let mut params = params(&format!("Wiber node {id}"), hosts, days)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let pair = new_key()?;
        let cert = TempFile::write(
            &self.dir.node_cert(id),
            &params.signed_by(&pair, &self.issuer)?.pem(),
            PUBLIC_FILE_MODE,
        )?;
        let key = TempFile::write(&self.dir.node_key(id), &pair.serialize_pem(), SECRET_FILE_MODE)?;
        NodeTls::load(&self.dir.ca(), &cert.path, &key.path, &host).with_context(|| {
            format!(
                "a new certificate for {id} would not work; ca.pem and ca.key must come from `wiber certs`"
            )
        })?;
        key.commit()?;
        cert.commit()
    }
}

/// Returns the parameters of the CA's certificate. Never change the CA's name. New certificates name their issuer, and
/// must still match an existing `ca.pem`.
fn ca_params() -> anyhow::Result<CertificateParams> {
    let mut params = params("Wiber development CA", Vec::new(), CA_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn params(name: &str, hosts: Vec<String>, days: u64) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts).with_context(|| format!("the host of {name}"))?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed()?;
    // Backdate the certificate by a day, because the clocks of other machines may be behind.
    params.not_before = now - Duration::from_hours(24);
    params.not_after = now + Duration::from_hours(24 * days);
    Ok(params)
}

/// The default of `rcgen` is P-384, which makes each handshake slower.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

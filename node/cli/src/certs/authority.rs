//! Keeps a certificate authority in two files, and writes the certificates of nodes.

use anyhow::{Context as _, ensure};
use wiber_net::{
    authority::{Authority, DAY, new_key},
    tls::NodeTls,
};
use wiber_protocol::config::{NodeEntry, TlsDir};

use super::files::{self, PUBLIC_FILE_MODE, SECRET_FILE_MODE, TempFile};

/// How long the CA's own certificate is valid.
pub(super) const CA_DAYS: u32 = 3_650;
/// The same with `tls.automatic`. Clients have copies of this certificate, so it cannot renew itself.
pub(super) const AUTOMATIC_CA_DAYS: u32 = 36_500;

/// Writes the CA's certificate. Also writes a new key if the CA has none yet.
pub(super) fn create(dir: &TlsDir, days: u32) -> anyhow::Result<()> {
    if !dir.ca_key().exists() {
        TempFile::write(&dir.ca_key(), &new_key()?, SECRET_FILE_MODE)?.commit()?;
    }
    let certificate = open(dir)?.certificate(DAY * days)?;
    TempFile::write(&dir.ca(), &certificate, PUBLIC_FILE_MODE)?.commit()
}

fn open(dir: &TlsDir) -> anyhow::Result<Authority> {
    let path = dir.ca_key();
    ensure!(
        path.exists(),
        "{} is missing; run this command on the machine where the CA was made",
        path.display()
    );
    Authority::from_key(&files::read(&path)?)
        .with_context(|| format!("{} is not a key of `wiber certs`", path.display()))
}

/// Writes a new key and a new certificate for `node`.
pub(super) fn issue(dir: &TlsDir, node: &NodeEntry, hosts: &[&str], days: u32) -> anyhow::Result<()> {
    let id = &node.id;
    let issued = open(dir)?.issue(id, hosts, DAY * days);
    let issued = issued.with_context(|| format!("the host of Wiber node {id}"))?;
    let cert = TempFile::write(&dir.node_cert(id), &issued.certificate, PUBLIC_FILE_MODE)?;
    let key = TempFile::write(&dir.node_key(id), &issued.key, SECRET_FILE_MODE)?;
    NodeTls::load(&dir.ca(), &cert.path, &key.path, &node.spec().host).with_context(|| {
        format!("a new certificate for {id} would not work; ca.pem and ca.key must come from `wiber certs`")
    })?;
    key.commit()?;
    cert.commit()
}

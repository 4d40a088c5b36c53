//! The certificate that a node signs for itself, with `tls.automatic`. It exists only in memory.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use wiber_net::{
    authority::{Authority, hosts_of},
    tls::NodeTls,
};
use wiber_protocol::config::{ConfigFile, NodeEntry, TlsDir};

pub(crate) const OWN_CERTIFICATE_LIFETIME: Duration = Duration::from_hours(24 * 365);

/// Returns the Unix time. Certificates count by the wall clock, which can jump.
pub(super) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

pub(super) fn sign_own(
    dir: &TlsDir,
    file: &ConfigFile,
    own: &NodeEntry,
    lifetime: Duration,
) -> anyhow::Result<NodeTls> {
    let path = dir.ca_key();
    let name = path.display();
    let key = wiber_net::secrets::read_text(&path).with_context(|| format!("cannot read {name}"))?;
    let authority =
        Authority::from_key(&key).with_context(|| format!("{name} is not a key of `wiber certs`"))?;
    let issued = authority.issue(&own.id, &hosts_of(own, file), lifetime);
    let issued = issued.with_context(|| format!("cannot sign a certificate for {}", own.id))?;
    Ok(NodeTls::from_pem(
        &dir.ca(),
        &path,
        &issued.certificate,
        &issued.key,
        &own.spec().host,
    )?)
}

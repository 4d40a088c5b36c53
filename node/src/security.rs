//! Decides who may use the node's ports, and for what: the keys `tls`, `users` and `insecure` of `cluster.yaml`.
//!
//! Every accepted connection passes the [`Gate`] of its port, which finds the client's rights. The simulation has no
//! ports, and its clients have all rights.

mod certificate;
mod gate;
mod probes;
mod transport;
mod users;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{anyhow, ensure};
use tokio::sync::watch;
use wiber_net::{
    login::is_insecure,
    tls::{Chain, Connector, Credentials, Expiry, NodeTls},
};
use wiber_protocol::config::{ConfigFile, NodeEntry, TlsDir, UserEntry};

pub(crate) use wiber_net::tls::NO_TLS_ALERT;

pub(crate) use self::{
    certificate::OWN_CERTIFICATE_LIFETIME,
    gate::{Caller, Gate, IndexFiles, PortRequirements, TLS_START},
    probes::{SIGNATURE_BYTES, SignedProbes},
    transport::TlsTransport,
    users::Login,
};

const MIN_TIME_KEY_BYTES: usize = 32;

/// After `time.key` has changed, the former key is still accepted for this long, because the nodes get the new file one by
/// one.
const FORMER_KEY_TIME: Duration = Duration::from_mins(10);

/// The current [`Rules`] of a node's ports. Clones share the rules. The default value requires no login and no TLS.
#[derive(Clone, Default)]
pub(crate) struct Access {
    rules: watch::Sender<Arc<Rules>>,
    port: PortKind,
    /// How long a certificate is valid that the node signs itself.
    pub certificate_lifetime: Duration,
}

/// The ports differ in whom they exempt from the login.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PortKind {
    #[default]
    Usual,
    /// Nodes ask each other here for their status and for changes of members.
    Admin,
    /// Nodes and gateways never connect here.
    Nats,
}

impl Access {
    pub(crate) fn new(certificate_lifetime: Duration) -> Self {
        Self {
            certificate_lifetime,
            ..Self::default()
        }
    }

    /// Reads and checks the TLS files and users of the node `own`, and replaces the rules. `path` is the location of
    /// the configuration `file`. On failure, the old rules stay in force. Blocks the thread.
    pub(crate) fn load(&self, file: &ConfigFile, path: &Path, own: &NodeEntry) -> anyhow::Result<()> {
        let before = self.rules();
        let users = file
            .users
            .as_deref()
            .map(|entries| users::Users::new(&with_hashes(entries, file, path)?, before.users.as_ref()))
            .transpose()?;
        let hosts = file
            .nodes
            .iter()
            .flat_map(|node| [&node.host].into_iter().chain(&node.advertise));
        let rules = Rules {
            security: Security::load(
                file,
                path,
                own,
                self.certificate_lifetime,
                before.security.as_deref(),
            )?,
            trusts_loopback: file.trusts_loopback(is_insecure()),
            machines: hosts.cloned().collect(),
            guest: users
                .as_ref()
                .zip(file.nats.no_auth_user.as_ref())
                .and_then(|(users, name)| users.find_account(name)),
            users,
        };
        if let Some(security) = &rules.security {
            wiber_net::login::install(security.connector());
        }
        self.rules.send_replace(Arc::new(rules));
        Ok(())
    }

    pub(crate) fn for_nats(&self) -> Self {
        Self {
            port: PortKind::Nats,
            ..self.clone()
        }
    }

    pub(crate) fn for_admin(&self) -> Self {
        Self {
            port: PortKind::Admin,
            ..self.clone()
        }
    }

    /// Returns whether the node signs its own certificate, and a third of that certificate's life has passed.
    pub(crate) fn is_renewal_due(&self) -> bool {
        let signed = self.security().and_then(|security| security.signed_at);
        signed.is_some_and(|at| certificate::now().abs_diff(at) >= self.certificate_lifetime / 3)
    }

    /// Returns when the node's certificates and those of its CA expire.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let security = self.security();
        security.map_or_default(|security| security.tls.expiries().to_vec())
    }

    pub(crate) fn expiry_warnings(&self) -> Vec<String> {
        wiber_net::expiry::warnings(&self.expiries(), "this node")
    }

    async fn await_rules(&self, is_reached: impl Fn() -> bool) {
        let mut rules = self.rules.subscribe();
        while !is_reached() && rules.changed().await.is_ok() {}
    }

    /// Waits until the rules change so that a node with the certificates `chain` would be refused.
    pub(crate) async fn await_node_revoked(&self, chain: Option<Chain>) {
        self.await_rules(|| {
            let rules = self.rules();
            rules
                .security
                .as_ref()
                .is_some_and(|security| !security.is_optional)
                && !rules.is_node(chain.as_ref())
        })
        .await;
    }

    fn rules(&self) -> Arc<Rules> {
        self.rules.borrow().clone()
    }

    /// Returns the node's TLS settings, or `None` if `cluster.yaml` has no `tls:`. TLS cannot be turned on or off while
    /// the node runs.
    pub(crate) fn security(&self) -> Option<Arc<Security>> {
        self.rules.borrow().security.clone()
    }
}

/// The requirements that the ports put on their clients: TLS and logins.
#[derive(Default)]
struct Rules {
    security: Option<Arc<Security>>,
    /// `None` if every client that may connect has all rights.
    users: Option<users::Users>,
    trusts_loopback: bool,
    /// The hosts of the nodes. Used only if `users` is set and TLS is off. Nodes then have no certificates, so they are
    /// recognized by their addresses.
    machines: Vec<String>,
    /// The user of a NATS client that sends no login.
    guest: Option<Arc<users::Account>>,
}

impl Rules {
    fn is_node(&self, chain: Option<&Chain>) -> bool {
        self.security
            .as_ref()
            .zip(chain)
            .is_some_and(|(security, chain)| security.tls.accepts(chain))
    }

    fn is_open(&self) -> bool {
        self.security.is_none() && self.users.is_none()
    }

    /// Returns whether a client at this address needs neither TLS nor a password.
    fn trusts(&self, client: IpAddr, port: PortKind) -> bool {
        match (&self.security, &self.users) {
            (Some(security), _) => {
                security.is_optional || (self.trusts_loopback && client.to_canonical().is_loopback())
            }
            (None, Some(_)) => {
                self.trusts_loopback && port != PortKind::Nats && self.is_nodes_machine(client)
            }
            (None, None) => true,
        }
    }

    /// Returns whether a client without a login may be another node, in a cluster with logins and without TLS.
    fn may_be_node(&self, client: IpAddr, port: PortKind) -> bool {
        port == PortKind::Admin && self.security.is_none() && self.is_nodes_machine(client)
    }

    fn is_nodes_machine(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let mut machines = self
            .machines
            .iter()
            .flat_map(|host| wiber_net::names::known(host));
        client.is_loopback() || machines.any(|machine| machine.ip() == client)
    }
}

/// The certificate, time key and TLS options of a node with `tls:`.
pub(crate) struct Security {
    tls: NodeTls,
    /// The Unix time at which the node has signed its own certificate. `None` for a certificate from a file.
    signed_at: Option<Duration>,
    is_optional: bool,
    time_key: [u8; 32],
    /// The previous time key, and when it was replaced.
    former_time_key: Option<([u8; 32], Instant)>,
}

/// Returns the files that the node `id` needs for TLS.
pub(crate) fn tls_files(file: &ConfigFile, path: &Path, id: &str) -> Vec<PathBuf> {
    let Some(entry) = &file.tls else {
        return Vec::new();
    };
    let dir = TlsDir::beside(path, &entry.dir);
    let mut files = vec![dir.ca()];
    if entry.automatic {
        files.push(dir.ca_key());
    } else {
        files.extend([dir.node_cert(id), dir.node_key(id)]);
    }
    files.push(dir.time_key());
    files.extend(file.logins_with_files().map(|name| dir.password(name)));
    files
}

/// Returns `entries`, with a hash for each login whose password is in `tls.dir`.
fn with_hashes(entries: &[UserEntry], file: &ConfigFile, path: &Path) -> anyhow::Result<Vec<UserEntry>> {
    let mut entries = entries.to_vec();
    let Some(tls) = &file.tls else { return Ok(entries) };
    let dir = TlsDir::beside(path, &tls.dir);
    for entry in entries.iter_mut().filter(|entry| entry.password_hash.is_empty()) {
        let path = dir.password(&entry.name);
        let name = path.display();
        let password = wiber_net::secrets::read_text(&path)
            .map_err(|error| anyhow!("cannot read {name}: {error}; `wiber certs` makes this file"))?;
        let credentials =
            Credentials::new(&entry.name, &password).map_err(|error| anyhow!("{name}: {error}"))?;
        entry.password_hash = credentials.password_hash();
    }
    Ok(entries)
}

impl Security {
    /// See [`Access::load`]. Returns `None` without `tls:`.
    fn load(
        file: &ConfigFile,
        path: &Path,
        own: &NodeEntry,
        lifetime: Duration,
        before: Option<&Self>,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(entry) = &file.tls else {
            return Ok(None);
        };
        let dir = TlsDir::beside(path, &entry.dir);
        let time_key = dir.time_key();
        for needed in tls_files(file, path, &own.id) {
            ensure!(
                !matches!(needed.try_exists(), Ok(false)),
                "{} is missing; run `wiber certs` on the machine that has ca.key, and copy the file here",
                needed.display()
            );
        }
        let secret = std::fs::read(&time_key)
            .map_err(|error| anyhow!("cannot read {}: {error}", time_key.display()))?;
        ensure!(
            secret.len() >= MIN_TIME_KEY_BYTES,
            "{}: expected at least {MIN_TIME_KEY_BYTES} random bytes, the same on all nodes",
            time_key.display()
        );
        ensure!(
            !wiber_net::secrets::is_all_public(&secret),
            "{} is blank or has only public text; make a key with `openssl rand -hex 32`, and copy it to all nodes",
            time_key.display()
        );
        // Trim the secret, because an editor may have added a line end.
        let time_key = blake3::derive_key("wiber time probes 1", secret.trim_ascii());
        let former_time_key = before.and_then(|before| {
            if before.time_key == time_key {
                before.former_time_key
            } else {
                Some((before.time_key, Instant::now()))
            }
        });

        let tls = if entry.automatic {
            certificate::sign_own(&dir, file, own, lifetime)?
        } else {
            NodeTls::load(
                &dir.ca(),
                &dir.node_cert(&own.id),
                &dir.node_key(&own.id),
                &own.spec().host,
            )?
        };
        Ok(Some(Arc::new(Self {
            tls,
            signed_at: entry.automatic.then(certificate::now),
            is_optional: entry.optional,
            time_key,
            former_time_key,
        })))
    }

    fn time_keys(&self) -> impl Iterator<Item = [u8; 32]> {
        let former = self
            .former_time_key
            .filter(|(_, at)| at.elapsed() < FORMER_KEY_TIME);
        [self.time_key].into_iter().chain(former.map(|(key, _)| key))
    }

    /// Returns the connector for the ports of other nodes.
    fn connector(&self) -> Connector {
        self.tls.connector().tls_optional(self.is_optional)
    }
}

/// Fails if the node `id` would let strangers in on a non-loopback `address`, unless the operator has asked for that.
/// Returns a warning while `tls.optional` lets them in.
pub(crate) fn check_exposure(
    file: &ConfigFile,
    id: &str,
    address: IpAddr,
    is_insecure: bool,
) -> anyhow::Result<Option<String>> {
    if is_insecure || file.insecure || address.to_canonical().is_loopback() {
        return Ok(None);
    }
    let steps = match (&file.tls, &file.users) {
        (Some(tls), _) if tls.optional => {
            return Ok(Some(format!(
                "anybody who reaches {id} on {address} can publish, read and change the cluster; remove `optional` from \
                 `tls:` in cluster.yaml, or accept this with `insecure: true`"
            )));
        }
        (Some(_), Some(_)) => return Ok(None),
        (Some(_), None) => {
            "Run `wiber certs --user NAME`, and add the login that it prints to `users:` in cluster.yaml"
        }
        (None, _) => {
            "Run `wiber certs` and `wiber certs --user NAME`, and add `tls: { dir: certs }` and `users:` to cluster.yaml"
        }
    };
    Err(anyhow!(
        "{id} does not listen on {address} without TLS and logins, because anybody there could read and change all \
         messages. {steps} (docs/operate/security.md). `insecure: true` or WIBER_INSECURE=true starts an open node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_strangers_could_use_starts_only_on_request() {
        let check = |address: &str, keys: &str, is_insecure| {
            let text = format!("nodes: [{{ id: n1, host: a, port: 1 }}]\n{keys}");
            let file = ConfigFile::parse_bytes(text.as_bytes(), "c.yaml").unwrap();
            check_exposure(&file, "n1", address.parse().unwrap(), is_insecure)
                .map_err(|error| error.to_string())
        };
        for keys in ["", "tls: { dir: c }"] {
            assert!(
                check("0.0.0.0", keys, false)
                    .unwrap_err()
                    .contains("`wiber certs --user NAME`")
            );
            assert_eq!(check("::1", keys, false), Ok(None));
            assert_eq!(check("0.0.0.0", keys, true), Ok(None));
            assert_eq!(
                check("0.0.0.0", &format!("{keys}\ninsecure: true"), false),
                Ok(None)
            );
        }
        let rolling = check("0.0.0.0", "tls: { dir: c, optional: true }\nusers: []", false);
        assert!(rolling.unwrap().unwrap().contains("remove `optional`"));
        assert_eq!(check("0.0.0.0", "tls: { dir: c }\nusers: []", false), Ok(None));
    }
}

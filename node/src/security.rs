//! Decides who may use the node's ports, and for what: the keys `tls`, `users` and `insecure` of `cluster.yaml`.
//!
//! Every accepted connection passes the [`Gate`] of its port, which finds the client's rights. The simulation has no
//! ports, and its clients have all rights.

mod gate;
mod probes;
mod transport;
mod users;

use std::{
    net::{IpAddr, ToSocketAddrs as _},
    path::Path,
    sync::Arc,
};

use anyhow::{anyhow, ensure};
use wiber_broker::rights::Rights;

use wiber_net::tls::{Connector, NodeTls};
use wiber_protocol::config::{ConfigFile, NodeEntry, TlsDir};

pub(crate) use self::{gate::Gate, transport::TlsTransport};
pub(crate) use self::{
    gate::{Caller, Demands, NO_TLS_ALERT, TLS_START},
    probes::{SIGNATURE_BYTES, SignedProbes},
    users::Login,
};

const MIN_TIME_KEY_BYTES: usize = 32;

/// What a port demands of its clients. The default demands nothing.
#[derive(Clone, Default)]
pub(crate) struct Access {
    pub security: Option<Arc<Security>>,
    /// `None` if every client that may connect has all rights.
    users: Option<Arc<users::Users>>,
    /// With users but without TLS, no certificate tells nodes and gateways from strangers. So this machine and those at these
    /// addresses need no password.
    machines: Option<Arc<[IpAddr]>>,
    /// The rights of a client that sends no login.
    guest: Option<Rights>,
}

impl Access {
    /// See [`Security::load`].
    pub(crate) fn load(file: &ConfigFile, path: &Path, own: &NodeEntry) -> anyhow::Result<Self> {
        let users = file
            .users
            .as_deref()
            .map(users::Users::new)
            .transpose()?
            .map(Arc::new);
        let hosts = file
            .nodes
            .iter()
            .flat_map(|node| [&node.host].into_iter().chain(&node.advertise));
        // A machine whose name does not resolve yet needs a password.
        let addresses = hosts
            .filter_map(|host| (host.as_str(), 0).to_socket_addrs().ok())
            .flatten();
        let machines =
            (users.is_some() && file.tls.is_none()).then(|| addresses.map(|address| address.ip()).collect());
        Ok(Self {
            security: Security::load(file, path, own)?,
            users,
            machines,
            guest: None,
        })
    }

    /// Returns the demands of the NATS ports, which neither nodes nor gateways use.
    pub(crate) fn for_nats(&self, file: &ConfigFile) -> Self {
        let guest = self
            .users
            .as_ref()
            .zip(file.nats.no_auth_user.as_ref())
            .and_then(|(users, name)| users.rights_of(name));
        Self {
            machines: None,
            guest,
            ..self.clone()
        }
    }

    fn is_open(&self) -> bool {
        self.security.is_none() && self.users.is_none()
    }

    /// Returns whether a client at this address needs neither TLS nor a password.
    fn trusts(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        match (&self.security, &self.machines) {
            (Some(security), _) => security.is_optional || (security.trusts_loopback && client.is_loopback()),
            (None, Some(machines)) => client.is_loopback() || machines.contains(&client),
            (None, None) => self.users.is_none(),
        }
    }
}

/// The certificate and the switches of a node with `tls:`.
pub(crate) struct Security {
    tls: NodeTls,

    is_optional: bool,
    trusts_loopback: bool,
    time_key: [u8; 32],
}

impl Security {
    /// Reads and checks the files of the node `own`. `path` is that of the configuration `file`. Returns `None` without
    /// `tls:`. Blocks the thread.
    fn load(file: &ConfigFile, path: &Path, own: &NodeEntry) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(entry) = &file.tls else {
            return Ok(None);
        };
        let dir = TlsDir::beside(path, &entry.dir);
        let (ca, cert, key, time_key) = (
            dir.ca(),
            dir.node_cert(&own.id),
            dir.node_key(&own.id),
            dir.time_key(),
        );
        for needed in [&ca, &cert, &key, &time_key] {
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
        // An editor may have added a line end.
        let secret = secret.trim_ascii();

        Ok(Some(Arc::new(Self {
            tls: NodeTls::load(&ca, &cert, &key, &own.spec().host)?,

            is_optional: entry.optional,
            trusts_loopback: entry.trust_loopback,
            time_key: blake3::derive_key("wiber time probes 1", secret),
        })))
    }

    /// Returns the connector for the ports of other nodes.
    pub(crate) fn connector(&self) -> Connector {
        self.tls.connector().tls_optional(self.is_optional)
    }
}

/// Returns a warning if strangers can use the node `id`, which listens on `address`.
pub(crate) fn open_warning(file: &ConfigFile, id: &str, address: IpAddr) -> Option<String> {
    if file.insecure || address.to_canonical().is_loopback() {
        return None;
    }
    let way_out = match (&file.tls, &file.users) {
        (None, _) => "add `tls:` and `users:` to cluster.yaml (see `wiber certs`)",
        (Some(_), None) => "add `users:` to cluster.yaml",
        (Some(tls), _) if tls.optional => "remove `optional` from `tls:` in cluster.yaml",
        _ => return None,
    };
    Some(format!(
        "anybody who reaches {id} on {address} can publish, read and change the cluster; {way_out}, or accept this with \
         `insecure: true`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_strangers_can_use_gets_a_warning() {
        let warning = |address: &str, keys: &str| {
            let text = format!("nodes: [{{ id: n1, host: a, port: 1 }}]\n{keys}");
            let file = ConfigFile::parse_bytes(text.as_bytes(), "c.yaml").unwrap();
            open_warning(&file, "n1", address.parse().unwrap())
        };
        for (keys, way_out) in [
            ("", "add `tls:` and `users:`"),
            ("tls: { dir: c }", "add `users:`"),
            ("tls: { dir: c, optional: true }\nusers: []", "remove `optional`"),
        ] {
            assert!(warning("0.0.0.0", keys).unwrap().contains(way_out));
            assert_eq!(warning("::1", keys), None);
            assert_eq!(warning("0.0.0.0", &format!("{keys}\ninsecure: true")), None);
        }
        assert_eq!(warning("0.0.0.0", "tls: { dir: c }\nusers: []"), None);
    }
}

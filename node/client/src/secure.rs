//! Clients of a cluster with `tls:` and `users:`. They need the feature `tls`.

use std::sync::Arc;

use wiber_protocol::config::{ClusterConfig, NodeSpec};
use wiber_tls::Connector;

use crate::{
    Client, ClientOptions, ConnectError, Connecting, Incoming, Outgoing, Outside, connect::resolve_config,
};

impl Client {
    /// Like [`Self::connect`], with the TLS settings and the credentials of `connector`.
    ///
    /// ```no_run
    /// # async fn example(password: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// use wiber_client::{Client, Connector, Credentials};
    ///
    /// let connector = Connector::tls("ca.pem")?.login(Credentials::new("shop", password)?);
    /// let client = Client::connect_secure("10.0.0.1:9101", connector).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_secure(
        addresses: impl AsRef<str>,
        connector: Connector,
    ) -> Result<Self, ConnectError> {
        let client = Self::new_secure(
            &resolve_config(addresses.as_ref()).await?,
            ClientOptions::default(),
            connector,
        );
        client.discover().await?;
        Ok(client)
    }

    /// Like [`Self::new`], with the TLS settings and the credentials of `connector`. The TLS handshake and the login
    /// each extend the timeout for opening a connection by [`ClientOptions::connect_timeout`].
    ///
    /// A call fails at once with `Rejected` if the user lacks an access right, or if the password or certificate check
    /// fails at every reachable node. For subscriptions, see [`crate::Subscription::denial`].
    ///
    /// # Panics
    /// Like [`Self::new`].
    pub fn new_secure(config: &ClusterConfig, mut options: ClientOptions, connector: Connector) -> Self {
        options.connect_timeout = options.connect_timeout.saturating_mul(connector.round_trips());
        Self::within(Arc::new(connector), config, options)
    }
}

impl Outside for Connector {
    fn connect<'a>(&'a self, node: &'a NodeSpec) -> Connecting<'a> {
        Box::pin(async move {
            let (incoming, outgoing) = self.open_and_log_in(&node.host, node.port).await?.into_split();
            Ok((incoming as Incoming, outgoing as Outgoing))
        })
    }

    fn random_u64(&self) -> u64 {
        rand::random()
    }

    fn user_name(&self) -> Option<&str> {
        self.user()
    }
}

//! The addresses of a NATS server, and the ways to log in there: password, token, `NKey`, JWT and client certificate.

use std::{env, path::PathBuf, sync::Arc};

use anyhow::{Context as _, anyhow, ensure};
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;
use url::Url;

use super::FromNatsOptions;
use crate::{exit::usage_error, outside};

/// The first byte of a user's public key.
const USER_KEY_PREFIX: u8 = 20 << 3;

pub(super) struct Login {
    pub servers: Vec<Url>,
    pub inbox: String,
    ca: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    jwt: Option<String>,
    key: Option<Ed25519KeyPair>,
}

impl Login {
    pub(super) fn new(options: &FromNatsOptions) -> anyhow::Result<Self> {
        let parse = |text: &String| {
            let scheme = if text.contains("://") { "" } else { "nats://" };
            let url = Url::parse(&format!("{scheme}{text}")).ok();
            // Do not quote the URL in the error, because it may contain a password.
            url.filter(|url| matches!(url.scheme(), "nats" | "tls") && url.has_host())
                .ok_or_else(|| {
                    usage_error("--from needs a URL such as nats://10.0.0.1:4222 or tls://nats.example.org")
                })
        };
        let mut login = Self {
            servers: options.from.iter().map(parse).collect::<Result<_, _>>()?,
            inbox: options.nats_inbox.clone(),
            ca: options.nats_ca.clone(),
            identity: options.nats_cert.clone().zip(options.nats_key.clone()),
            jwt: None,
            key: None,
        };
        if let Some(path) = &options.nats_creds {
            let read = wiber_net::secrets::read_text(path)
                .map_err(Into::into)
                .and_then(|text| login.read_credentials(&text));
            read.map_err(|error| usage_error(format_args!("cannot use {}: {error:#}", path.display())))?;
        }
        Ok(login)
    }

    fn read_credentials(&mut self, text: &str) -> anyhow::Result<()> {
        let words = || text.split_whitespace();
        self.jwt = words().find(|word| word.starts_with("eyJ")).map(str::to_owned);
        let seed = words().find(|word| word.starts_with("SU") && word.len() == 58);
        let seed = BASE32_NOPAD.decode(
            seed.context("it has no user's seed, which begins with SU")?
                .as_bytes(),
        )?;
        ensure!(with_checksum(&seed[..34]) == seed, "the seed is damaged");
        self.key =
            Some(Ed25519KeyPair::from_seed_unchecked(&seed[2..34]).map_err(|error| anyhow!("{error}"))?);
        Ok(())
    }

    /// Returns whether the user has asked for TLS. If so, this client must never send anything unencrypted.
    pub(super) fn demands_tls(&self, server: &Url) -> bool {
        server.scheme() == "tls" || self.ca.is_some() || self.identity.is_some()
    }

    pub(super) fn tls(&self) -> anyhow::Result<TlsConnector> {
        let identity = self
            .identity
            .as_ref()
            .map(|(certificate, key)| (&**certificate, &**key));
        Ok(Arc::new(outside::tls(self.ca.as_deref(), identity)?).into())
    }

    /// Returns the options of `CONNECT` for a server that has sent this nonce.
    pub(super) fn connect_options(&self, server: &Url, nonce: &str) -> Value {
        let mut options = json!({
            "name": "wiber import", "verbose": false, "headers": true, "no_responders": true, "protocol": 1,
        });
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let (user, password) = match server.username() {
            "" => (
                variable("NATS_USER").or_else(|| variable("NATS_TOKEN")),
                variable("NATS_PASSWORD"),
            ),
            user => (
                Some(decoded(user)),
                server
                    .password()
                    .map(decoded)
                    .or_else(|| variable("NATS_PASSWORD")),
            ),
        };
        match (user, password) {
            (Some(user), Some(password)) => {
                (options["user"], options["pass"]) = (user.into(), password.into());
            }
            (Some(token), None) => options["auth_token"] = token.into(),
            (None, _) => {}
        }
        if let Some(key) = &self.key {
            options["sig"] = BASE64URL_NOPAD.encode(key.sign(nonce.as_bytes()).as_ref()).into();
            if let Some(jwt) = &self.jwt {
                options["jwt"] = json!(jwt);
            } else {
                let public = with_checksum(&[&[USER_KEY_PREFIX], key.public_key().as_ref()].concat());
                options["nkey"] = BASE32_NOPAD.encode(&public).into();
            }
        }
        options
    }
}

fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

/// Appends the CRC-16/XMODEM.
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    let step = |crc: u16, _| crc << 1 ^ if crc >> 15 == 1 { 0x1021 } else { 0 };
    let crc = bytes
        .iter()
        .fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte) << 8, step));
    [bytes, &crc.to_le_bytes()].concat()
}

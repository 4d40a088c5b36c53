//! `wiber token`: signs a JSON Web Token (RFC 7519) with HS256. An application's user presents this token to connect to
//! a gateway.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Args;
use data_encoding::BASE64URL_NOPAD;
use ring::hmac;
use serde_json::json;
use wiber_net::secrets::key_file::KeyFile;
use wiber_protocol::chat::labels::Json;

use crate::{certs, dm::parse_person, exit::usage_error, exit_codes, nodes, output, when};

/// The name of the token secret's file. `wiber up --app-port` creates this file in the data folder.
const SECRET_FILE: &str = "app.secret";

#[derive(Clone, Debug, Args)]
#[command(after_help = concat!(
    "Examples:\n  wiber token ada\n  wiber token ada --calls block,unblock,delete\n  wiber token ada --ttl 5m --claims '{\"caps\":[{\"channels\":[\"lobby\"],\"allow\":[\"sub\"]}]}'\n\n",
    exit_codes!("if the token was printed", "if not")
))]
pub(crate) struct TokenOptions {
    /// The user's name
    #[arg(value_parser = parse_person)]
    user: String,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = when::time_span)]
    ttl: Duration,
    /// The calls that the user may make besides the ordinary ones, with commas
    #[arg(long, value_name = "CALLS", value_delimiter = ',', value_parser = ["participants", "leave", "block", "unblock", "delete", "edit", "react", "set", "blocks", "report"])]
    calls: Vec<String>,
    /// Further claims, as a JSON object
    #[arg(long, value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<BTreeMap<String, Json>>(text))]
    claims: Option<BTreeMap<String, Json>>,
    /// The gateway's file of secrets. The token is signed with the first secret in it [default: the file of `wiber up`]
    #[arg(long, env = "WIBER_APP_SECRET_FILE", value_name = "FILE")]
    app_secret_file: Option<PathBuf>,
}

/// Returns the path of the secret file in `data_root`. If the file is missing, creates it with a random secret.
pub(crate) fn ensure_secret(data_root: &Path) -> anyhow::Result<PathBuf> {
    let path = data_root.join(SECRET_FILE);
    if !path.exists() {
        fs::create_dir_all(data_root).with_context(|| format!("cannot create {}", data_root.display()))?;
        wiber_net::data_root::keep_out_of_git(data_root, None);
        certs::write_random(&path)?;
    }
    Ok(path)
}

/// Returns the secret file of the cluster in the current folder. If this folder has no cluster data, looks at the
/// running clusters instead; exactly one of them must have a secret file.
fn find_secret() -> anyhow::Result<PathBuf> {
    let (running, here) = (nodes::running::list(), std::env::current_dir()?);
    let data_root = match running.iter().find(|cluster| cluster.folder == here) {
        Some(cluster) => cluster.data_root.clone(),
        None => std::env::var_os("NODE_DATA_ROOT").map_or(nodes::DEFAULT_DATA_ROOT.into(), PathBuf::from),
    };
    let roots = if data_root.exists() {
        vec![data_root]
    } else {
        running.into_iter().map(|cluster| cluster.data_root).collect()
    };
    let mut files = roots
        .iter()
        .map(|root| root.join(SECRET_FILE))
        .filter(|file| file.exists());
    match (files.next(), files.next()) {
        (Some(file), None) => Ok(file),
        (Some(_), Some(_)) => bail!("several clusters run; choose the secret with --app-secret-file"),
        (None, _) => {
            bail!("found no secret; run `wiber up --app-port 8000`, or name one with --app-secret-file")
        }
    }
}

pub(crate) fn run(options: &TokenOptions) -> anyhow::Result<()> {
    let path = options
        .app_secret_file
        .clone()
        .map_or_else(find_secret, Ok)
        .map_err(usage_error)?;
    let bytes =
        fs::read(&path).map_err(|error| usage_error(format!("cannot read {}: {error}", path.display())))?;
    let file = KeyFile::parse(&bytes).map_err(|error| usage_error(format!("{}: {error}", path.display())))?;
    let secret = file.secrets.first().ok_or_else(|| {
        usage_error(format!(
            "{} needs a secret of at least 32 bytes; a public key cannot sign",
            path.display()
        ))
    })?;
    let (mut claims, now_s) = (
        options.claims.clone().unwrap_or_default(),
        chrono::Utc::now().timestamp(),
    );
    claims.insert("sub".into(), Json::from(&json!(options.user)));
    if !options.calls.is_empty() {
        claims.insert("calls".into(), Json::from(&json!(options.calls)));
    }
    let end_s = now_s.saturating_add_unsigned(options.ttl.as_secs().max(1));
    claims.entry("iat".into()).or_insert(Json::from(&json!(now_s)));
    claims.entry("exp".into()).or_insert(Json::from(&json!(end_s)));
    let parts = [
        r#"{"alg":"HS256","typ":"JWT"}"#.to_owned(),
        serde_json::to_string(&claims)?,
    ];
    let signed = parts
        .map(|part| BASE64URL_NOPAD.encode(part.as_bytes()))
        .join(".");
    let signature = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.text.as_bytes()),
        signed.as_bytes(),
    );
    output::print(&format!(
        "{signed}.{}\n",
        BASE64URL_NOPAD.encode(signature.as_ref())
    ))
    .map(drop)
}

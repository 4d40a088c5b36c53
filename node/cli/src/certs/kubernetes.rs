//! Stores the files of `tls.dir` as a Secret of Kubernetes, from inside a pod.
//!
//! See "Accessing the Kubernetes API from a Pod" in the manual of Kubernetes.

use std::{collections::BTreeMap, env, fs, path::Path, time::Duration};

use anyhow::{Context as _, bail};
use data_encoding::BASE64;
use reqwest::{Client, StatusCode, header::CONTENT_TYPE};
use serde_json::json;
use wiber_protocol::address::host_and_port;

use super::files;
use crate::runtime;

const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the Secret `name` in the pod's namespace. Returns false if it exists, and then leaves it as it is.
pub(super) fn create_secret(name: &str, dir: &Path) -> anyhow::Result<bool> {
    let variable =
        |name| env::var(name).with_context(|| format!("{name} is not set; run this command in a pod"));
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let server = host_and_port(&host, variable("KUBERNETES_SERVICE_PORT")?.parse::<u16>()?);
    let account = Path::new(ACCOUNT_FOLDER);
    let namespace = files::read(&account.join("namespace"))?;
    let token = files::read(&account.join("token"))?;
    let tls = wiber_net::tls::web_config(wiber_net::tls::certificates(&account.join("ca.crt"))?)?;
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": contents(dir)?});
    runtime::block_on(async {
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .no_proxy()
            .timeout(TIMEOUT)
            .build()?;
        let request = client
            .post(format!(
                "https://{server}/api/v1/namespaces/{}/secrets",
                namespace.trim()
            ))
            .bearer_auth(token.trim())
            .header(CONTENT_TYPE, "application/json")
            .body(secret.to_string());
        let answer = request.send().await.context("cannot reach Kubernetes")?;
        match answer.status() {
            status if status.is_success() => Ok(true),
            StatusCode::CONFLICT => Ok(false),
            status => bail!(
                "Kubernetes refuses the Secret {name} with {status}: {}",
                answer.text().await?.trim()
            ),
        }
    })
}

/// Returns the files of `dir` in base64, by their names.
fn contents(dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && entry.path().is_file() {
            all.insert(name, BASE64.encode(&fs::read(entry.path())?));
        }
    }
    Ok(all)
}

//! The option for the HTTP proxy before an S3 server.

use anyhow::Context as _;
use clap::Args;
use url::{Position, Url};

use super::profile::first_env_value;

pub(super) const LOGIN_HINT: &str = "; put the proxy's URL, with its user and password, into WIBER_S3_PROXY";

#[derive(Clone, Debug, Args)]
pub(crate) struct ProxyOptions {
    /// Reach the S3 server through this HTTP proxy, such as `http://proxy:3128`; `HTTPS_PROXY` is not used
    #[arg(long, env = "WIBER_S3_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

/// If the environment sets `HTTPS_PROXY` or a similar variable, returns a hint that this proxy was not used. The hint
/// is appended to the error of a direct request.
pub(super) fn unused_proxy_hint() -> Option<String> {
    let mut names = ["HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"].into_iter();
    let name = names.find(|name| first_env_value(&[name]).is_some())?;
    Some(format!(
        " ({name} is set, but a proxy is used only with --proxy or WIBER_S3_PROXY)"
    ))
}

impl ProxyOptions {
    pub(super) fn url(&self) -> anyhow::Result<Option<Url>> {
        let parse = |text: &str| {
            let url = Url::parse(&format!("http://{}", text.trim_start_matches("http://"))).ok()?;
            (&url[Position::BeforePath..] == "/").then_some(url)
        };
        let text = self.proxy.as_deref().filter(|text| !text.is_empty());
        // Do not repeat the option's value in the error, because it may contain a password.
        let expected = "--proxy must look like http://proxy:3128, also for a server with HTTPS; percent-encode a password";
        text.map(|text| parse(text).context(expected)).transpose()
    }
}

//! Prints tokens as login links: once at the first start, and for `--show-tokens` and `--replace-token`.

use std::{
    io::{self, IsTerminal as _, Write as _},
    net::SocketAddr,
    path::Path,
    process::Command,
    sync::Once,
};

use wiber_api::role::UserRole;

use super::{
    ReachOptions,
    token_file::{TokenError, TokenFile},
};

/// The command-line options that manage the tokens instead of running the gateway.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TokenCommand {
    /// Print the login link of each role and exit
    #[arg(long)]
    show_tokens: bool,
    /// Make a new token for a role, print its link and exit; a running gateway then refuses the old token
    #[arg(long, value_name = "ROLE", value_parser = ["look", "publish", "operate", "all"])]
    replace_token: Option<String>,
}

impl TokenCommand {
    /// Runs `--show-tokens` or `--replace-token`, and returns the text to print. Returns `None` if neither option was
    /// given.
    pub(crate) fn run(
        &self,
        data_root: &Path,
        reach: &ReachOptions,
        port: u16,
    ) -> Result<Option<String>, TokenError> {
        let mut tokens = Vec::new();
        for role in UserRole::ALL {
            let file = TokenFile::new(data_root, role);
            let replaces = self
                .replace_token
                .as_ref()
                .is_some_and(|name| name == "all" || name == role.name());
            // Never create a missing token file; let the read below fail instead. With a wrong `--data-root`, creating
            // it would report success while the real token stayed valid.
            if replaces && file.exists() {
                file.write_new()?;
            }
            if replaces || self.show_tokens {
                tokens.push((role, file.read()?));
            }
        }
        Ok(reach.login_links(reach.listen_address(port), &tokens))
    }
}

impl ReachOptions {
    /// Returns one line per token, with its role and its login link. Returns `None` if `tokens` is empty. `address` is
    /// the gateway's listening address.
    pub(crate) fn login_links(&self, address: SocketAddr, tokens: &[(UserRole, String)]) -> Option<String> {
        if tokens.is_empty() {
            return None;
        }
        let url = if let Some(public) = &self.public_url {
            public.url().to_string()
        } else if address.ip().is_unspecified()
            && let Some(name) = host_name()
        {
            format!("{}://{name}:{}/", self.scheme(), address.port())
        } else {
            self.local_url(address)
        };
        let lines = tokens
            .iter()
            .map(|(role, token)| format!("{:<8} {url}?token={token}", role.name()));
        Some(lines.collect::<Vec<_>>().join("\n"))
    }
}

fn host_name() -> Option<String> {
    let output = Command::new("uname").arg("-n").output().ok()?;
    let name = String::from_utf8(output.stdout).ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Prints login links below `heading`, if standard error is a terminal. Anything else may be collected as a log, and
/// only learns how to get them.
pub(crate) fn announce_tokens(heading: &str, links: &str) {
    if io::stderr().is_terminal() {
        // An error is ignored, because standard error may be closed.
        let _ = writeln!(io::stderr(), "{heading}{links}");
    } else {
        static HINT: Once = Once::new();
        HINT.call_once(|| {
            tracing::info!(
                "to log in, `wiber-gateway --show-tokens` with the same --data-root prints the links"
            );
        });
    }
}

//! `wiber certs`: creates certificates and keys for the `tls:` setting, and passwords for the `users:` setting.

mod authority;
mod files;
mod kubernetes;

use std::{
    io::{BufRead as _, Read as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};
use clap::Args;
use wiber_net::tls::{Credentials, CredentialsError, NodeTls};
use wiber_protocol::config::{ConfigFile, NodeEntry, TlsDir, is_node_id};

pub(crate) use self::files::write_random;
use crate::{
    exit::usage_error,
    exit_codes,
    nodes::{NodesOptions, read_config},
    output::print,
};

/// The default folder for certificates, beside the configuration file. Used if that file has no `tls:` yet.
const DEFAULT_DIR: &str = "certs";

#[derive(Debug, Args)]
#[command(after_help = concat!(
    "The files go to `tls.dir`, or else to certs/ beside the configuration. Run the command again after you add or move a \
     node: it keeps the CA, and every certificate that is valid for 30 more days. With `tls.automatic`, the nodes sign their \
     own certificates, and this command makes the passwords of the logins without a `password_hash`.\n\n",
    exit_codes!("if all files are there", "if a file cannot be made")
))]
pub(crate) struct CertsOptions {
    /// The cluster's configuration file [default: found as for the other commands]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Make a password for this user instead, and print the user's entry for cluster.yaml
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    user: Option<String>,
    /// Read the user's password or token from stdin, and print a slow hash of it. No file is written
    #[arg(long, requires = "user")]
    password_stdin: bool,
    /// Replace certificates even if they are still valid. With --user: generate a new password, and print its line for
    /// cluster.yaml
    #[arg(long)]
    renew: bool,
    /// How long new certificates of nodes are valid
    #[arg(long, value_name = "N", default_value_t = 825, conflicts_with = "user",
        value_parser = clap::value_parser!(u32).range(1..=i64::from(authority::CA_DAYS)))]
    days: u32,
    /// In a pod of Kubernetes: also store the files as this Secret, unless it exists
    #[arg(long, value_name = "NAME", conflicts_with = "user")]
    kubernetes_secret: Option<String>,
}

fn user_name(text: &str) -> Result<String, CredentialsError> {
    is_node_id(text)
        .then(|| text.to_owned())
        .ok_or(CredentialsError::User)
}

pub(crate) fn run(options: &CertsOptions) -> anyhow::Result<()> {
    if let Some(user) = options.user.as_ref().filter(|_| options.password_stdin) {
        return hash_chosen_password(user, options.renew);
    }
    let mut nodes = NodesOptions::default();
    nodes.config.clone_from(&options.config);
    let path = nodes
        .config_file()
        .ok_or_else(|| usage_error("name the cluster's configuration file with --config"))?;
    let config = read_config(path).map_err(usage_error)?;
    let dir = TlsDir::beside(path, config.tls.as_ref().map_or(DEFAULT_DIR, |tls| &tls.dir));
    files::create_dir(&dir.0)?;
    if let Some(user) = &options.user {
        return make_password(&dir, user, options.renew);
    }
    make_certificates(&dir, &config, path, options)?;
    if let Some(name) = &options.kubernetes_secret {
        let is_new = kubernetes::create_secret(name, &dir.0)?;
        let verb = if is_new { "made" } else { "kept" };
        print(&format!("{verb} the Secret {name}\n"))?;
    }
    Ok(())
}

/// Generates a password file for `user` if none exists, and prints the user's entry. The output is pure YAML, so it can
/// be appended to the list `users`.
fn make_password(dir: &TlsDir, user: &str, is_next: bool) -> anyhow::Result<()> {
    let current = dir.password(user);
    let path = if is_next {
        current.with_extension("next.password")
    } else {
        current.clone()
    };
    if !path.exists() {
        files::write_random(&path)?;
        files::copy_owner_and_mode(&path, &current)?;
    }
    let password = files::read(&path)?;
    let credentials = new_credentials(user, &password).with_context(|| path.display().to_string())?;
    let is_long = password.trim().len() >= 20 && !password.trim().contains(' ');
    let hash = if is_long {
        credentials.password_hash()
    } else {
        credentials.slow_password_hash(rand::random())
    };
    print_user(
        user,
        is_next,
        &format!(" # the password is in {}", path.display()),
        &hash,
    )
}

fn hash_chosen_password(user: &str, is_next: bool) -> anyhow::Result<()> {
    let mut password = String::new();
    std::io::stdin()
        .lock()
        .take(1_024)
        .read_line(&mut password)
        .context("cannot read the password")?;
    print_user(
        user,
        is_next,
        "",
        &new_credentials(user, &password)?.slow_password_hash(rand::random()),
    )
}

/// Checks a password that is about to be hashed.
fn new_credentials(user: &str, password: &str) -> anyhow::Result<Credentials> {
    ensure!(
        !wiber_net::secrets::is_public(password),
        "this is public text, such as a comment, an address or a key; give only the password, or choose another one"
    );
    Ok(Credentials::new(user, password)?)
}

fn print_user(user: &str, is_next: bool, comment: &str, hash: &str) -> anyhow::Result<()> {
    if is_next {
        return print(&format!("    next_password_hash: {hash}{comment}\n")).map(drop);
    }
    print(&format!(
        "  - name: \"{user}\"{comment}\n    password_hash: {hash}\n    publish: []\n    subscribe: []\n"
    ))?;
    Ok(())
}

fn make_certificates(
    dir: &TlsDir,
    config: &ConfigFile,
    path: &Path,
    options: &CertsOptions,
) -> anyhow::Result<()> {
    let report = |verb: &str, file: PathBuf| print(&format!("{verb} {}\n", file.display()));
    let is_automatic = config.tls.as_ref().is_some_and(|tls| tls.automatic);
    if !dir.ca().exists() {
        // Refuse to create a new CA if node certificates exist, because the nodes that have the old CA would not trust
        // the new one.
        ensure!(
            dir.ca_key().exists() || config.nodes.iter().all(|node| !dir.node_cert(&node.id).exists()),
            "{} has certificates but no ca.pem; copy ca.pem there, or remove the folder to begin with a new CA",
            dir.0.display()
        );
        let days = if is_automatic {
            authority::AUTOMATIC_CA_DAYS
        } else {
            authority::CA_DAYS
        };
        authority::create(dir, days)?;
        report("made", dir.ca())?;
    }
    for node in &config.nodes {
        let hosts = wiber_net::authority::hosts_of(node, config);
        if let Some(host) = hosts.iter().find(|host| !wiber_net::tls::can_name(host)) {
            anyhow::bail!(
                "no certificate can name `{host}`; write an address in full, and a name with other letters than a to z in its `xn--` form"
            );
        }
        if is_automatic {
            continue;
        }
        if !options.renew && is_usable(dir, node, &hosts) {
            report("kept", dir.node_cert(&node.id))?;
        } else {
            authority::issue(dir, node, &hosts, options.days)?;
            report("made", dir.node_cert(&node.id))?;
        }
    }
    if !dir.time_key().exists() {
        files::write_random(&dir.time_key())?;
        report("made", dir.time_key())?;
    }
    for password in config.logins_with_files().map(|name| dir.password(name)) {
        if !password.exists() {
            files::write_random(&password)?;
            report("made", password)?;
        }
    }
    print(if is_automatic {
        "Each node needs all of these files. A client needs ca.pem and its password.\n"
    } else {
        "Each node needs ca.pem, time.key and its own node-<id>.pem and node-<id>.key. Clients need only ca.pem.\n"
    })?;
    if config.tls.is_none() {
        let path = path.display();
        print(&format!(
            "Add `tls: {{ dir: {DEFAULT_DIR} }}` to {path}, and make users with `wiber certs --user NAME`.\n"
        ))?;
    }
    Ok(())
}

/// Returns whether the node's certificate is valid for all of `hosts` and does not expire soon.
fn is_usable(dir: &TlsDir, node: &NodeEntry, hosts: &[&str]) -> bool {
    let (cert, key) = (dir.node_cert(&node.id), dir.node_key(&node.id));
    let is_valid_for =
        |host: &&str| NodeTls::load(&dir.ca(), &cert, &key, host).is_ok_and(|tls| !tls.expires_soon());
    hosts.iter().all(is_valid_for)
}

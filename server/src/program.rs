//! The program `wiber-gateway`: parses the command line and runs the gateway.

use std::{io::Write as _, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _};

use crate::{
    gateway::{Gateway, GatewayOptions},
    lifetime::Lifetime,
    reach::announce_tokens,
};

use wiber_protocol::{
    text::without_logins,
    upkeep::{PIN_VARIABLE, parse_pin},
};

/// The exit code when the gateway cannot start because of invalid arguments, an invalid configuration or a port that is
/// in use. Nothing on disk has changed.
const STARTUP_ERROR: u8 = 2;

/// Runs the program, which was built from `commit`.
pub fn main(commit: &'static str, page: &'static [crate::http::EmbeddedFile]) -> anyhow::Result<ExitCode> {
    wiber_panics::record("wiber-gateway");
    crate::http::embed(page);
    let command = GatewayOptions::command().version(wiber_protocol::version_line(commit));
    // `./dev package` uses this hidden option to generate the man pages.
    if std::env::args_os().skip(1).eq(["--write-man-pages"]) {
        clap_mangen::generate_to(command, ".")?;
        return Ok(ExitCode::SUCCESS);
    }
    let args =
        match (command.try_get_matches()).and_then(|matches| GatewayOptions::from_arg_matches(&matches)) {
            Ok(args) => args,
            Err(error) if error.use_stderr() => {
                // Prints only the first paragraph of clap's text: the error without the usage and the tips.
                let text = error.to_string();
                let first = text.split("\n\n").next().unwrap_or_default();
                let words: Vec<&str> = first.trim_start_matches("error: ").split_whitespace().collect();
                eprintln!("wiber-gateway: {} (see --help)", without_logins(&words.join(" ")));
                return Ok(ExitCode::from(STARTUP_ERROR));
            }
            Err(help) => help.exit(),
        };
    // Validate `PIN_VARIABLE` now. The nodes inherit it, and none of them would start with an invalid value.
    if let Err(error) = parse_pin(std::env::var_os(PIN_VARIABLE)) {
        eprintln!("wiber-gateway: {error}");
        return Ok(ExitCode::from(STARTUP_ERROR));
    }
    let _log = crate::logging::install(args.log_format)?;
    match args.tokens.run(&args.data_root, &args.reach, args.port) {
        Ok(None) => {}
        Ok(Some(links)) => {
            writeln!(std::io::stdout(), "{links}")?;
            return Ok(ExitCode::SUCCESS);
        }
        Err(error) => {
            eprintln!("wiber-gateway: {error}");
            return Ok(ExitCode::from(STARTUP_ERROR));
        }
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let code = runtime.block_on(run(args, commit))?;
    // Does not wait for the remaining tasks, because some never end, such as the readers of the nodes' event streams.
    runtime.shutdown_background();
    Ok(code)
}

async fn run(args: GatewayOptions, commit: &'static str) -> anyhow::Result<ExitCode> {
    let lifetime_options = args.lifetime;
    let lifetime = Lifetime::new()?;
    let gateway = match Gateway::bind(args, commit).await {
        Ok(gateway) => gateway,
        Err(error) => {
            writeln!(std::io::stderr(), "wiber-gateway: {error}")?;
            return Ok(ExitCode::from(STARTUP_ERROR));
        }
    };

    let (url, links) = (gateway.local_url(), gateway.new_login_links.clone());
    let users_url = gateway.app_port.as_ref().map(|port| port.url.clone());
    let login = gateway.login_link();
    // `wiber up` reads stdout, and shows these links to nobody but a terminal and a browser.
    let opening = (lifetime_options.until_stdin_closes && login.is_some()).then(|| gateway.opening_link());
    crate::logging::print(move || {
        // An error is ignored, because standard output may be closed.
        let _ = writeln!(std::io::stdout(), "Wiber: {url}");
        if let Some(url) = users_url {
            let _ = writeln!(std::io::stdout(), "Wiber for users: {url}");
        }
        if let Some(links) = links {
            announce_tokens(
                "Login links, one for each role (--show-tokens prints them again):\n",
                &links,
            );
        }
        match (login, opening) {
            (Some(login), Some(opening)) => drop(writeln!(std::io::stdout(), "Login: {login} {opening}")),
            (Some(login), None) => announce_tokens("Dashboard: ", &login),
            (None, _) => {}
        }
    })
    .await;
    lifetime.run(gateway, lifetime_options).await
}

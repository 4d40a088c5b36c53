//! Hands `cargo run` over to `./dev run`, which builds all three programs and the page.

use std::{
    env,
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    let mut dev = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../dev"));
    // Some build scripts watch these variables, and would run again at the next plain `./dev run`.
    let describes_package =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(describes_package)) {
        dev.env_remove(name);
    }
    let error = dev.arg("run").args(env::args_os().skip(1)).exec();
    eprintln!("./dev run cannot be started: {error}. It needs bash.");
    ExitCode::FAILURE
}

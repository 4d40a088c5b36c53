//! `wiber bench-suite`: runs the measuring suite, a program that is built only in a clone of the repository.

use std::{
    env,
    ffi::OsString,
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

use clap::Args;

use crate::exit;

const PROGRAM: &str = "wiber-bench-suite";

#[derive(Clone, Debug, Args)]
pub(crate) struct SuiteOptions {
    #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
    words: Vec<OsString>,
}

pub(crate) fn run(options: &SuiteOptions) -> ExitCode {
    let error = match env::current_exe() {
        Ok(own) => Command::new(own.with_file_name(PROGRAM))
            .args(&options.words)
            .exec(),
        Err(error) => error,
    };
    exit::report_usage_error(format!(
        "cannot run {PROGRAM} beside this program: {error}. `./dev bench` builds and runs it"
    ))
}

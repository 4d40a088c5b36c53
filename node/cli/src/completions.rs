//! `wiber completions`: generates a shell completion script for `wiber`'s commands and options.

use clap::{Args, ValueEnum};
use clap_complete::{Shell, generate};

use crate::{exit_codes, output::print};

#[derive(Clone, Debug, Args)]
#[command(after_help = exit_codes!("if the script was printed", "if not"))]
pub(crate) struct CompletionsOptions {
    /// The shell
    shell: ForShell,
}

/// The supported shells, which are those of the systems that Wiber runs on.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ForShell {
    Bash,
    Zsh,
    Fish,
}

pub(crate) fn run(options: &CompletionsOptions, command: clap::Command) -> anyhow::Result<()> {
    print(&script(options.shell, command)?).map(drop)
}

/// Generates the script in memory, because `generate` panics on a write error such as a closed pipe.
fn script(shell: ForShell, mut command: clap::Command) -> anyhow::Result<String> {
    let shell = match shell {
        ForShell::Bash => Shell::Bash,
        ForShell::Zsh => Shell::Zsh,
        ForShell::Fish => Shell::Fish,
    };
    let mut script = Vec::new();
    generate(shell, &mut command, "wiber", &mut script);
    Ok(String::from_utf8(script)?)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn every_script_has_the_commands_and_their_options() {
        for shell in [ForShell::Bash, ForShell::Zsh, ForShell::Fish] {
            let script = script(shell, crate::cli::Args::command()).unwrap();
            for word in [
                "pub",
                "sub",
                "history",
                "status",
                "topics",
                "groups",
                "request",
                "reply",
                "from-start",
            ] {
                assert!(script.contains(word), "{shell:?}: {word}");
            }
        }
    }
}

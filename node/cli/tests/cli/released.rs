//! Tests that the commands and flags of the newest release still exist, because scripts rely on them.

use std::process::Command;

#[test]
fn every_released_command_has_its_released_flags() {
    for line in include_str!("released_commands.txt").lines() {
        let (command, flags) = line.split_once(':').unwrap();
        let output = Command::new(env!("CARGO_BIN_EXE_wiber"))
            .args(command.split_whitespace())
            .arg("--help")
            .output()
            .unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        // Check the usage line, not just that help was printed. An unknown action is parsed as a name, so `--help`
        // would still print the help of the parent command.
        assert!(
            help.contains(&format!("Usage: wiber {command}")),
            "{command}: {help}"
        );
        let options = help.lines().filter(|line| line.trim_start().starts_with('-'));
        let offered: Vec<_> = options
            .flat_map(|line| line.trim_start().split([' ', ',', '[', '.']).take(3))
            .collect();
        for flag in flags.split_whitespace() {
            assert!(offered.contains(&flag), "wiber {command} {flag}");
        }
    }
}

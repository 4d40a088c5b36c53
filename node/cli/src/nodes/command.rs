//! The command line that starts a node.

use std::path::Path;

use super::DEFAULT_CONFIG;

/// The default value of `--data-root`, also that of `wiber-node`.
pub(crate) const DEFAULT_DATA_ROOT: &str = "./.data";

/// Returns the command that starts a node, with the options that differ from their defaults. It can be pasted into a
/// shell.
pub(crate) fn node_command(id: &str, config: &Path, data_root: &Path) -> String {
    let mut words = vec![format!("wiber-node --id {id}")];
    for (option, path, default) in [
        ("--config", config, DEFAULT_CONFIG),
        ("--data-root", data_root, DEFAULT_DATA_ROOT),
    ] {
        if path != Path::new(default) {
            words.extend([option.to_owned(), quoted(&path.to_string_lossy())]);
        }
    }
    words.join(" ")
}

/// Quotes a word for a shell, if it needs quotes.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@%+=,".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_starts_a_node_can_be_pasted_into_a_shell() {
        let command = |root: &str| node_command("n1", Path::new(DEFAULT_CONFIG), Path::new(root));
        assert_eq!(command(DEFAULT_DATA_ROOT), "wiber-node --id n1");
        assert_eq!(command("/srv/w-1"), "wiber-node --id n1 --data-root /srv/w-1");
        assert_eq!(
            command("my 'new\" root"),
            r#"wiber-node --id n1 --data-root 'my '\''new" root'"#
        );
    }
}

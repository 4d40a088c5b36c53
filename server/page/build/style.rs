//! Joins the page's stylesheets into one.

use std::{fs, path::Path};

use anyhow::Context as _;

/// Returns `main.css` in `folder`, with each line `@import "name";` replaced by the content of that file.
pub(crate) fn bundle(folder: &Path) -> anyhow::Result<String> {
    let read = |name: &str| {
        let path = folder.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut bundle = String::new();
    for line in read("main.css")?.lines() {
        let imported = line
            .strip_prefix("@import \"")
            .and_then(|rest| rest.strip_suffix("\";"));
        match imported {
            Some(name) => bundle.push_str(&read(name)?),
            None => bundle.push_str(line),
        }
        bundle.push('\n');
    }
    anyhow::ensure!(
        !bundle.contains("@import"),
        "only style/main.css may import stylesheets, each on a line of the form `@import \"name.css\";`"
    );
    Ok(bundle)
}

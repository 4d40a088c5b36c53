//! Builds the web page, so that `cargo build` and `cargo install` need no other tool.
//!
//! The result is `$OUT_DIR/site.rs`, a table of the page's files, which `src/lib.rs` includes.

mod style;
mod table;
mod wasm;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};

use crate::{table::Table, wasm::Page};

fn main() -> anyhow::Result<()> {
    let package = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let workspace = package
        .ancestors()
        .nth(2)
        .context("the package is not in a workspace")?;
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    let page = wanted_page()?;
    let mut table = Table::new(&out_dir, page == Some(Page::Small));

    println!("cargo::rerun-if-changed=../../style");
    add_folder(&mut table, &workspace.join("style/public"), "")?;
    table.add_hashed("css", style::bundle(&workspace.join("style"))?.as_bytes())?;

    if let Some(page) = page {
        for source in wasm::WASM_SOURCES {
            println!("cargo::rerun-if-changed=../../{source}");
        }
        table.add_hashed_folder(&wasm::build(workspace, &out_dir, page)?)?;
    }
    table.write()
}

/// Returns which wasm module to build. Building it takes minutes, so a debug build has none unless `./dev` requests it
/// through `WIBER_BUILD_PAGE`.
fn wanted_page() -> anyhow::Result<Option<Page>> {
    println!("cargo::rerun-if-env-changed=WIBER_BUILD_PAGE");
    let is_release = env::var("PROFILE")? == "release";
    Ok(match env::var("WIBER_BUILD_PAGE").unwrap_or_default().as_str() {
        "" | "1" if is_release => Some(Page::Small),
        "" | "0" => None,
        "1" => Some(Page::Quick),
        "small" => Some(Page::Small),
        other => bail!("WIBER_BUILD_PAGE is `{other}`; it must be 1, 0 or small"),
    })
}

/// Adds the files in `folder` and its subfolders under the URL path `url`. Leaves out hidden files.
fn add_folder(table: &mut Table, folder: &Path, url: &str) -> anyhow::Result<()> {
    let mut entries: Vec<_> = fs::read_dir(folder)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot list {}", folder.display()))?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let (name, path) = (entry.file_name().display().to_string(), entry.path());
        if name.starts_with('.') {
            continue;
        }
        let url = format!("{url}/{name}");
        if path.is_dir() {
            add_folder(table, &path, &url)?;
        } else {
            let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            table.add(&url, &bytes)?;
        }
    }
    Ok(())
}

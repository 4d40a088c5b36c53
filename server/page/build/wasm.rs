//! Compiles the crate `frontend` to wasm with a nested `cargo`. Then splits the module into the parts that
//! `app/src/lazy.rs` defines, and generates the scripts that load these parts.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, anyhow, ensure};
use wasm_bindgen_cli_support::Bindgen;
use wasm_split_cli_support::{Options, transform};

/// The files and folders of the workspace that the wasm module is built from.
pub(crate) const WASM_SOURCES: [&str; 6] = [
    "app",
    "frontend",
    "node/protocol",
    "server/api",
    "Cargo.toml",
    "Cargo.lock",
];

const TARGET: &str = "wasm32-unknown-unknown";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// Not optimised, for `./dev run` and the tests.
    Quick,
    /// Optimised for size, for the packages.
    Small,
}

/// The script that downloads the parts.
const LOADER_SCRIPT: &str = "parts.js";

/// Returns the name and the content of each file that runs in the browser. The main script and module come first.
pub(crate) fn build(workspace: &Path, out_dir: &Path, page: Page) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    add_target().with_context(|| {
        format!(
            "the web page needs Rust's target {TARGET}: run `rustup target add {TARGET}`, then build again"
        )
    })?;
    let compiled = compile(workspace, &target_dir(out_dir), page).context("cannot compile the web page")?;
    let compiled = fs::read(compiled)?;
    let folder = out_dir.join("split");
    let (main, loader) = (folder.join("main.wasm"), format!("./{LOADER_SCRIPT}"));
    let mut options = Options::new(&compiled);
    options.output_dir = &folder;
    options.main_out_path = &main;
    options.main_module = "./main.js";
    options.link_name = &loader;
    let split = transform(options).map_err(|error| anyhow!("cannot split the web page: {error:#}"))?;
    let mut output = Bindgen::new()
        .input_path(main)
        .web(true)?
        // Keep the linker's exports, because the split-off parts import the main module's table and stack pointer.
        .keep_lld_exports(true)
        .demangle(false)
        .remove_name_section(true)
        .remove_producers_section(true)
        .generate_output()?;
    let mut files = vec![
        ("main.js".to_owned(), minify_script(output.js()).into_bytes()),
        ("main.wasm".to_owned(), output.wasm_mut().emit_wasm()),
        (
            LOADER_SCRIPT.to_owned(),
            minify_script(&fs::read_to_string(folder.join(LOADER_SCRIPT))?).into_bytes(),
        ),
    ];
    for part in split.split_modules {
        let name = part.strip_prefix(&folder)?.display().to_string();
        let part = fs::read(part)?;
        files.push((
            name,
            if page == Page::Small {
                compacted(&part)?
            } else {
                part
            },
        ));
    }
    Ok(files)
}

/// Encodes a part again, without the sections that only tools read. The splitter leaves five bytes for each index and
/// address that it relocates, and most need two or three.
fn compacted(part: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut module = walrus::ModuleConfig::new()
        .generate_name_section(false)
        .generate_producers_section(false)
        .parse(part)?;
    module.customs = walrus::ModuleCustomSections::default();
    Ok(module.emit_wasm())
}

/// Removes indentation, blank lines and comment lines. This is safe, because the generated script has no multi-line
/// strings.
fn minify_script(script: &str) -> String {
    let lines = script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Adds the wasm target to the toolchain if it is missing.
fn add_target() -> anyhow::Result<()> {
    let printed = Command::new(env::var("RUSTC")?)
        .args(["--print", "target-libdir", "--target", TARGET])
        .output()?;
    if Path::new(String::from_utf8(printed.stdout)?.trim_end()).is_dir() {
        return Ok(());
    }
    run(Command::new("rustup").args(["target", "add", TARGET]))
}

/// Returns the target folder for the nested `cargo` that builds the wasm. It needs its own folder, because the outer
/// `cargo` has locked the usual one.
///
/// The folder is `target/page`, so that all profiles and the wasm tests share it.
fn target_dir(out_dir: &Path) -> PathBuf {
    // `out_dir` lies in `target/<profile>/build`.
    let mut from_build = out_dir
        .ancestors()
        .skip_while(|folder| !folder.ends_with("build"));
    from_build.nth(2).unwrap_or(out_dir).join("page")
}

/// Compiles the page, and returns the path of the wasm file.
fn compile(workspace: &Path, target_dir: &Path, page: Page) -> anyhow::Result<PathBuf> {
    // The workspace's `.cargo/config.toml` defines these aliases.
    let (alias, profile) = match page {
        Page::Quick => ("page", "wasm-dev"),
        Page::Small => ("small-page", "wasm-release"),
    };
    // Build the page with the same `erase_components` setting as the gateway. Otherwise Leptos renders different HTML,
    // and hydration fails. The setting can vary, because `cargo install --git` ignores `.cargo/config.toml`, which
    // enables it.
    let flags = match env::var_os("CARGO_CFG_ERASE_COMPONENTS") {
        Some(_) => "--cfg=erase_components",
        None => "",
    };
    let mut cargo = Command::new(env::var("CARGO")?);
    cargo
        .current_dir(workspace)
        .arg(alias)
        .env("CARGO_TARGET_DIR", target_dir)
        .env("CARGO_BUILD_BUILD_DIR", target_dir)
        .env("CARGO_ENCODED_RUSTFLAGS", flags)
        // Use no rustc wrapper, because its path would change the page's hash. `cargo clippy`, for example, sets a
        // wrapper.
        .env("RUSTC_WORKSPACE_WRAPPER", "");
    // Remove these variables. They describe the gateway's build, and the page's dependencies would mistake them for
    // their own settings.
    let misleads = |name: &str| name.starts_with("CARGO_CFG_") || name.starts_with("LEPTOS_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(misleads)) {
        cargo.env_remove(name);
    }
    run(&mut cargo)?;
    Ok(target_dir.join(TARGET).join(profile).join("wiber_frontend.wasm"))
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let program = command.get_program().display().to_string();
    let status = command
        .status()
        .with_context(|| format!("cannot start {program}"))?;
    ensure!(
        status.success(),
        "{program} failed ({status}); its output is above"
    );
    Ok(())
}

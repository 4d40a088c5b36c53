//! Compiles the crate `frontend` to wasm with a second `cargo`, and generates the script that loads the module.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, ensure};
use wasm_bindgen_cli_support::Bindgen;

/// The files and folders of the workspace that the wasm module is built from.
pub(crate) const SOURCES: [&str; 5] = ["app", "frontend", "node/protocol", "Cargo.toml", "Cargo.lock"];

const TARGET: &str = "wasm32-unknown-unknown";
const PROFILE: &str = "wasm-release";

/// The part of the page that runs in the browser.
pub(crate) struct Program {
    pub(crate) module: Vec<u8>,
    /// The JavaScript that loads the module and connects it to the browser.
    pub(crate) script: String,
}

pub(crate) fn build(workspace: &Path, out_dir: &Path) -> anyhow::Result<Program> {
    add_target().with_context(|| {
        format!(
            "the web page needs Rust's target {TARGET}: run `rustup target add {TARGET}`, then build again"
        )
    })?;
    let compiled = compile(workspace, &target_dir(out_dir)).context("cannot compile the web page")?;
    let mut output = Bindgen::new()
        .input_path(compiled)
        .web(true)?
        .remove_name_section(true)
        .remove_producers_section(true)
        .generate_output()?;
    Ok(Program {
        script: shorten(output.js()),
        module: output.wasm_mut().emit_wasm(),
    })
}

/// Removes indentation, blank lines and comment lines. The generated script has no string that spans several lines.
fn shorten(script: &str) -> String {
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

/// Returns the target folder for the second `cargo`. It needs its own, because the first one has locked its folder.
///
/// The folder is `target/page` where possible, so that debug and release builds share it.
fn target_dir(out_dir: &Path) -> PathBuf {
    let outer = out_dir
        .ancestors()
        .find(|folder| folder.join(".rustc_info.json").is_file());
    outer.unwrap_or(out_dir).join("page")
}

/// Compiles the page, and returns the path of the wasm file.
fn compile(workspace: &Path, target_dir: &Path) -> anyhow::Result<PathBuf> {
    // With `erase_components`, Leptos renders other HTML. The page can only hydrate the gateway's HTML if both have the
    // same setting. `.cargo/config.toml` sets it, but `cargo install --git` ignores that file for the gateway.
    let flags = match env::var_os("CARGO_CFG_ERASE_COMPONENTS") {
        Some(_) => "--cfg=erase_components",
        None => "",
    };
    let mut cargo = Command::new(env::var("CARGO")?);
    cargo
        .current_dir(workspace)
        .args([
            "rustc",
            "--locked",
            "--package",
            "wiber-frontend",
            "--crate-type",
            "cdylib",
        ])
        .args(["--target", TARGET, "--profile", PROFILE])
        .env("CARGO_TARGET_DIR", target_dir)
        .env("CARGO_BUILD_BUILD_DIR", target_dir)
        .env("CARGO_ENCODED_RUSTFLAGS", flags)
        // `cargo clippy` sets this variable.
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    // These variables describe the gateway's target, and would mislead the build scripts of the page's dependencies.
    for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"CARGO_CFG_")) {
        cargo.env_remove(name);
    }
    run(&mut cargo)?;
    Ok(target_dir.join(TARGET).join(PROFILE).join("wiber_frontend.wasm"))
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

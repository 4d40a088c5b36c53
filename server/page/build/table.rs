//! Compresses the page's files, and writes the Rust table that embeds them.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use brotli::enc::BrotliEncoderParams;
use flate2::{Compression, write::GzEncoder};

/// The table of the page's files. Each row is an `EmbeddedFile` of the gateway.
pub(crate) struct Table {
    out_dir: PathBuf,
    /// Whether to use the best compression, which takes half a minute.
    is_small: bool,
    rows: Vec<String>,
}

impl Table {
    pub(crate) fn new(out_dir: &Path, is_small: bool) -> Self {
        Self {
            out_dir: out_dir.to_owned(),
            is_small,
            rows: Vec::new(),
        }
    }

    /// Adds a file as `/pkg/wiber.<hash of the content>.<extension>`. The URL changes with the content, so browsers can
    /// cache the file forever.
    pub(crate) fn add_hashed(&mut self, extension: &str, bytes: &[u8]) -> anyhow::Result<()> {
        self.add(&format!("/pkg/wiber.{}.{extension}", hash(bytes)), bytes)
    }

    /// Adds files that refer to each other by name, as `/pkg/wiber.<hash of all contents>/<name>`.
    pub(crate) fn add_hashed_folder(&mut self, files: &[(String, Vec<u8>)]) -> anyhow::Result<()> {
        let hashes: String = files.iter().map(|(_, bytes)| hash(bytes)).collect();
        let folder = format!("/pkg/wiber.{}", hash(hashes.as_bytes()));
        files
            .iter()
            .try_for_each(|(name, bytes)| self.add(&format!("{folder}/{name}"), bytes))
    }

    /// Adds a file under the URL path `url`.
    pub(crate) fn add(&mut self, url: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let content_type = content_type(url)?;
        let mut compressed = Vec::new();
        // Fonts and recordings are compressed already.
        if !matches!(content_type, "font/woff2" | "application/octet-stream") {
            let (quality, level) = if self.is_small {
                (11, Compression::default())
            } else {
                (1, Compression::fast())
            };
            for (encoding, bytes) in [("br", brotli(bytes, quality)?), ("gzip", gzip(bytes, level)?)] {
                compressed.push(format!(
                    "({encoding:?}, {})",
                    self.embed_encoding(encoding, &bytes)?
                ));
            }
        }
        let plain = if compressed.is_empty() {
            format!("Some({})", self.embed_encoding("plain", bytes)?)
        } else {
            "None".to_owned()
        };
        self.rows.push(format!(
            "EmbeddedFile {{ path: {url:?}, content_type: {content_type:?}, hash: {:?}, plain: {plain}, compressed: &[{}] }},\n",
            hash(bytes),
            compressed.join(", "),
        ));
        Ok(())
    }

    /// Writes the table to `site.rs`.
    pub(crate) fn write(self) -> anyhow::Result<()> {
        self.store("site.rs", format!("&[\n{}]\n", self.rows.concat()).as_bytes())
    }

    /// Writes the bytes of a file in one `encoding` to disk, and returns the Rust expression that embeds them. Call it
    /// before adding the file's row to the table, because the row count names the output file.
    fn embed_encoding(&self, encoding: &str, bytes: &[u8]) -> anyhow::Result<String> {
        let name = format!("{}.{encoding}", self.rows.len());
        self.store(&name, bytes)?;
        Ok(format!("include_bytes!({name:?})"))
    }

    fn store(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let path = self.out_dir.join(name);
        fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))
    }
}

fn content_type(url: &str) -> anyhow::Result<&'static str> {
    Ok(match url.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        Some("wasm") => "application/wasm",
        Some("wiber") => "application/octet-stream",
        Some("woff2") => "font/woff2",
        _ => bail!("the content type of {url} is unknown: add it to server/page/build/table.rs"),
    })
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..16].to_owned()
}

fn brotli(mut bytes: &[u8], quality: i32) -> std::io::Result<Vec<u8>> {
    let mut compressed = Vec::new();
    let parameters = BrotliEncoderParams {
        quality,
        ..BrotliEncoderParams::default()
    };
    brotli::BrotliCompress(&mut bytes, &mut compressed, &parameters)?;
    Ok(compressed)
}

fn gzip(bytes: &[u8], level: Compression) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), level);
    encoder.write_all(bytes)?;
    encoder.finish()
}

//! Signs the requests of the check with the secrets of `--app-check-secret-file`.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD as BASE64, STANDARD_NO_PAD},
};
use parking_lot::RwLock;
use ring::hmac;

const SECRET_PREFIX: &str = "whsec_";
const MIN_SECRET_BYTES: usize = 24;

pub(super) type Headers = [(&'static str, String); 3];

/// Each secret signs each request, so that a backend can change its secret at any time.
pub(super) struct Secrets(Arc<RwLock<Vec<hmac::Key>>>);

impl Secrets {
    /// Reads the file now, and again whenever it changes. If a changed file is refused, the earlier secrets stay.
    pub(super) fn load_and_watch(path: PathBuf) -> io::Result<Self> {
        let keys = Arc::<RwLock<Vec<_>>>::default();
        let paths = vec![path.clone()];
        let shared = keys.clone();
        let load = move || {
            let text = wiber_net::secrets::read_text(&path).map_err(|error| error.to_string());
            let parsed = text.and_then(|text| parse(&text));
            *shared.write() =
                parsed.map_err(|error| format!("--app-check-secret-file {}: {error}", path.display()))?;
            wiber_net::data_root::close_to_others(&path);
            Ok(())
        };
        load().map_err(io::Error::other::<String>)?;
        wiber_net::files::watch_files(move || paths.clone(), load, |text| tracing::warn!("{text}"))?;
        Ok(Self(keys))
    }

    pub(super) fn headers_for(&self, body: &[u8]) -> Headers {
        let id = format!("msg_{:032x}", rand::random::<u128>());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let timestamp = now.as_secs().to_string();
        let sign = |key: &hmac::Key| {
            let mut context = hmac::Context::with_key(key);
            for part in [id.as_bytes(), b".", timestamp.as_bytes(), b".", body] {
                context.update(part);
            }
            format!("v1,{}", BASE64.encode(context.sign()))
        };
        let signatures: Vec<_> = self.0.read().iter().map(sign).collect();
        [
            ("webhook-id", id),
            ("webhook-timestamp", timestamp),
            ("webhook-signature", signatures.join(" ")),
        ]
    }
}

fn parse(text: &str) -> Result<Vec<hmac::Key>, String> {
    const HOW: &str = "write one with `echo \"whsec_$(openssl rand -base64 32)\"`";
    let lines = (1..).zip(text.lines().map(str::trim));
    let keys = lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| {
            let encoded = line
                .strip_prefix(SECRET_PREFIX)
                .unwrap_or(line)
                .trim_end_matches('=');
            let secret = STANDARD_NO_PAD.decode(encoded).ok();
            let secret = secret
                .filter(|secret| secret.len() >= MIN_SECRET_BYTES && !wiber_net::secrets::is_public(line));
            let secret = secret
                .ok_or_else(|| format!("line {number} is no secret of 24 bytes or more in base64; {HOW}"))?;
            Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
        });
    let keys = keys.collect::<Result<Vec<_>, String>>()?;
    if keys.is_empty() {
        return Err(format!("it has no secret; {HOW}"));
    }
    Ok(keys)
}

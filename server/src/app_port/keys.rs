//! Loads the secrets and public keys of `--app-secret-file`, and verifies token signatures.
//!
//! Each key is valid for only one family of algorithms. So a forged token cannot make the gateway use a public key as
//! an HMAC secret (RFC 8725, section 2.1).

mod signatures;

use std::{cell::Cell, fs, io, path::PathBuf, sync::Arc};

use jsonwebtoken::{DecodingKey, Validation, errors::ErrorKind};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio_rustls::rustls::{
    pki_types::{SubjectPublicKeyInfoDer, alg_id, pem::PemObject as _},
    sign::public_key_to_spki,
};
use wiber_net::secrets::key_file::KeyFile;

use super::{refusal::Refusal, warnings::refuse_signed};

/// The keys that are accepted for token signatures.
pub(super) struct Keys {
    all: Arc<RwLock<Vec<DecodingKey>>>,
    audience: Option<String>,
}

impl Keys {
    /// Reads the file now, and reloads it whenever it changes. If a changed file is refused, the earlier keys stay.
    pub(super) fn load_and_watch(path: PathBuf, audience: Option<String>) -> io::Result<Self> {
        signatures::install_provider();
        let paths = vec![path.clone()];
        let all = Arc::new(RwLock::new(Vec::new()));
        let (shared, last_loaded) = (all.clone(), Cell::new(None::<Vec<u8>>));
        let apply = move || -> Result<(), String> {
            let (name, before) = (path.display(), last_loaded.take());
            let bytes = fs::read(&path).map_err(|error| format!("{name}: {error}"))?;
            // The watcher also calls this once for the unchanged file.
            if before.as_ref() != Some(&bytes) {
                let (keys, counts) = parse(&bytes).map_err(|error| format!("{name}: {error}"))?;
                *shared.write() = keys;
                if KeyFile::parse(&bytes).is_ok_and(|file| !file.secrets.is_empty()) {
                    wiber_net::data_root::close_to_others(&path);
                }
                tracing::info!("loaded {counts} for users' tokens from {name}");
            }
            last_loaded.set(Some(bytes));
            Ok(())
        };
        apply().map_err(io::Error::other)?;
        wiber_net::files::watch_files(move || paths.clone(), apply, |text| tracing::warn!("{text}"))?;
        Ok(Self { all, audience })
    }

    /// Checks the signature and `aud`, and returns the claims. Returns `None` if no key has signed the token.
    /// The caller checks `exp` and `nbf`.
    pub(super) fn verify<T: DeserializeOwned>(&self, token: &str) -> Result<Option<T>, Refusal> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| Refusal::invalid_token("expected a signed JWT"))?;
        let mut validation = Validation::new(header.alg);
        (validation.validate_exp, validation.validate_nbf) = (false, false);
        validation.required_spec_claims.clear();
        if let Some(audience) = &self.audience {
            validation.set_audience(&[audience]);
            validation.set_required_spec_claims(&["aud"]);
        }
        for key in &*self.all.read() {
            let error = match jsonwebtoken::decode(token, key, &validation) {
                Ok(decoded) => return Ok(Some(decoded.claims)),
                Err(error) => error,
            };
            // The library finds these faults only after it has verified the signature.
            return Err(refuse_signed(match error.kind() {
                ErrorKind::InvalidAudience if self.audience.is_none() => {
                    "it has the claim `aud`, so the gateway needs --app-audience with that value"
                }
                ErrorKind::InvalidAudience => "`aud` differs from --app-audience",
                ErrorKind::MissingRequiredClaim(_) => {
                    "it lacks the claim `aud`, which --app-audience demands"
                }
                ErrorKind::Json(_) | ErrorKind::InvalidClaimFormat(_) => {
                    "the claims are no JSON object, or `nbf` or `aud` is malformed"
                }
                _ => continue,
            }));
        }
        Ok(None)
    }
}

/// Returns the keys of a file, and a text that says how many there are of each kind.
fn parse(bytes: &[u8]) -> Result<(Vec<DecodingKey>, String), String> {
    let file = KeyFile::parse(bytes).map_err(|error| error.to_string())?;
    let (mut keys, mut kinds) = (Vec::new(), Vec::new());
    for secret in &file.secrets {
        for text in [&secret.text].into_iter().chain(&secret.padded) {
            keys.push(DecodingKey::from_secret(text.as_bytes()).map_err(|error| error.to_string())?);
        }
    }
    for block in &file.public_keys {
        let (kind, key) = public_key(&block.pem).ok_or_else(|| {
            format!(
                "line {} begins no public key for RSA, P-256, P-384 or Ed25519",
                block.line
            )
        })?;
        keys.push(key);
        kinds.push(kind);
    }
    let count = |number: usize, noun: &str| format!("{number} {noun}{}", if number == 1 { "" } else { "s" });
    let mut counts = [
        count(file.secrets.len(), "secret"),
        count(kinds.len(), "public key"),
    ]
    .join(" and ");
    if !kinds.is_empty() {
        counts = format!("{counts} ({})", kinds.join(", "));
    }
    Ok((keys, counts))
}

/// Returns the name of the key's kind, and the key.
fn public_key(pem: &str) -> Option<(&'static str, DecodingKey)> {
    let info = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?;
    // Get the raw key without parsing `info`. The key is at the end of `info`, so try each suffix until one encodes
    // back to `info`. This works because a key has only one encoding.
    let key_for = |algorithm| {
        let mut ends = (0..info.len()).map(|start| &info[start..]);
        ends.find(|key| public_key_to_spki(&algorithm, key) == info)
    };
    (key_for(alg_id::RSA_ENCRYPTION).map(|key| ("RSA", DecodingKey::from_rsa_der(key))))
        .or_else(|| key_for(alg_id::ECDSA_P256).map(|key| ("P-256", DecodingKey::from_ec_der(key))))
        .or_else(|| key_for(alg_id::ECDSA_P384).map(|key| ("P-384", DecodingKey::from_ec_der(key))))
        .or_else(|| key_for(alg_id::ED25519).map(|key| ("Ed25519", DecodingKey::from_ed_der(key))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_damaged_form_of_a_public_key_becomes_a_secret() {
        for algorithm in [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ED25519,
        ] {
            let pair = rcgen::KeyPair::generate_for(algorithm).unwrap();
            let pem = pair.public_key_pem();
            assert_eq!(
                parse(pem.as_bytes()).unwrap().0[0].try_get_as_bytes().unwrap(),
                pair.public_key_raw()
            );
            let lines: Vec<_> = pem.lines().collect();
            let last = lines.len() - 1;
            for text in [
                lines[1..].join("\n"),
                lines[..last].join("\n"),
                lines[1..last].concat(),
                lines.join("\\n"),
                pair.serialize_pem(),
            ] {
                assert!(!parse(text.as_bytes()).unwrap_err().contains(lines[1]));
            }
        }
    }
}

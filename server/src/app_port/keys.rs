//! Loads the secrets and public keys of `--app-secret-file`, and verifies token signatures.
//!
//! Each key is valid for only one family of algorithms. So a forged token cannot make the gateway use a public key as
//! an HMAC secret (RFC 8725, section 2.1).

mod signatures;

use std::{fs, io, path::PathBuf, sync::Arc};

use jsonwebtoken::{DecodingKey, Validation, errors::ErrorKind};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio_rustls::rustls::{
    pki_types::{SubjectPublicKeyInfoDer, alg_id, pem::PemObject as _},
    sign::public_key_to_spki,
};

use super::refusal::Refusal;

/// The minimum length of a secret (RFC 7518, section 3.2). Every user holds a token signed with the secret, and could
/// use that token to guess a shorter secret by brute force.
const MIN_SECRET_BYTES: usize = 32;
/// The tolerance for the claim `nbf`, in case the signer's clock is ahead of the gateway's.
const CLOCK_LEEWAY_S: u64 = 10;
/// A line with one of these prefixes is a public key, and must not be used as an HMAC secret. The prefixes cover JSON
/// web keys, SSH keys, and public keys in bare base64.
const PUBLIC_KEY_PREFIXES: [&str; 8] = [
    "{", "ssh-", "ecdsa-", "MIIB", "MIIC", "MFkwEw", "MHYwEA", "MCowBQ",
];

/// The keys that are accepted for token signatures.
pub(super) struct Keys {
    all: Arc<RwLock<Vec<DecodingKey>>>,
    audience: Option<String>,
}

impl Keys {
    /// Reads the file now, and reloads it whenever it changes.
    pub(super) fn load_and_watch(path: PathBuf, audience: Option<String>) -> io::Result<Self> {
        signatures::install_provider();
        let paths = vec![path.clone()];
        let read = move || {
            let text = fs::read_to_string(&path).map_err(|error| error.to_string());
            text.and_then(|text| parse(&text))
                .map_err(|error| format!("{}: {error}", path.display()))
        };
        let all = Arc::new(RwLock::new(read().map_err(io::Error::other)?));
        let shared = all.clone();
        let apply = move || read().map(|new| *shared.write() = new);
        wiber_net::files::watch_files(move || paths.clone(), apply, |text| tracing::warn!("{text}"))?;
        Ok(Self { all, audience })
    }

    /// Checks the signature, `nbf` and `aud`, and returns the claims. The caller checks `exp`.
    pub(super) fn verify<T: DeserializeOwned>(&self, token: &str) -> Result<T, Refusal> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| Refusal::invalid_token("expected a signed JWT"))?;
        let mut validation = Validation::new(header.alg);
        (
            validation.validate_exp,
            validation.validate_nbf,
            validation.leeway,
        ) = (false, true, CLOCK_LEEWAY_S);
        validation.required_spec_claims.clear();
        if let Some(audience) = &self.audience {
            validation.set_audience(&[audience]);
            validation.set_required_spec_claims(&["aud"]);
        }
        for key in &*self.all.read() {
            let error = match jsonwebtoken::decode(token, key, &validation) {
                Ok(decoded) => return Ok(decoded.claims),
                Err(error) => error,
            };
            return Err(Refusal::invalid_token(match error.kind() {
                ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm | ErrorKind::Base64(_) => continue,
                ErrorKind::ImmatureSignature => "`nbf` is in the future",
                ErrorKind::InvalidAudience | ErrorKind::MissingRequiredClaim(_) => {
                    "`aud` differs from --app-audience"
                }
                _ => "the claims are no JSON object, or `nbf` or `aud` is malformed",
            }));
        }
        Err(Refusal::invalid_token("no key of the gateway has signed it"))
    }
}

/// Parses the key file. Error messages never quote a line, because the line could be a secret.
fn parse(text: &str) -> Result<Vec<DecodingKey>, String> {
    let mut keys = Vec::new();
    let mut lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    while let Some((number, line)) = lines.next() {
        let key = if line == "-----BEGIN PUBLIC KEY-----" {
            let mut block = vec![line];
            for (_, line) in lines.by_ref() {
                block.push(line);
                if line.starts_with("-----") {
                    break;
                }
            }
            public_key(&block.join("\n")).ok_or("begins no public key for RSA, P-256, P-384 or Ed25519")
        } else if line.contains("-----") || PUBLIC_KEY_PREFIXES.iter().any(|start| line.starts_with(start)) {
            Err("looks like a key: write a secret, or a key as `openssl pkey -pubout` prints it")
        } else {
            let secret = DecodingKey::from_secret(line.as_bytes())
                .ok()
                .filter(|_| line.len() >= MIN_SECRET_BYTES);
            secret.ok_or("has fewer than 32 bytes: make a secret with `openssl rand -hex 32`")
        };
        keys.push(key.map_err(|fault| format!("line {number} {fault}"))?);
    }
    if keys.is_empty() {
        return Err("the file is empty: make a secret with `openssl rand -hex 32`".to_owned());
    }
    Ok(keys)
}

fn public_key(pem: &str) -> Option<DecodingKey> {
    let info = SubjectPublicKeyInfoDer::from_pem_slice(pem.as_bytes()).ok()?;
    // Get the raw key without parsing `info`. The key is at the end of `info`, so try each suffix until one encodes
    // back to `info`. This works because a key has only one encoding.
    let key_for = |algorithm| {
        let mut ends = (0..info.len()).map(|start| &info[start..]);
        ends.find(|key| public_key_to_spki(&algorithm, key) == info)
    };
    (key_for(alg_id::RSA_ENCRYPTION).map(DecodingKey::from_rsa_der))
        .or_else(|| key_for(alg_id::ECDSA_P256).map(DecodingKey::from_ec_der))
        .or_else(|| key_for(alg_id::ECDSA_P384).map(DecodingKey::from_ec_der))
        .or_else(|| key_for(alg_id::ED25519).map(DecodingKey::from_ed_der))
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
                parse(&pem).unwrap()[0].try_get_as_bytes().unwrap(),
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
                assert!(!parse(&text).unwrap_err().contains(lines[1]));
            }
        }
    }

    #[test]
    fn comments_are_skipped_and_short_secrets_and_empty_files_are_refused() {
        let secret = "s".repeat(32);
        assert_eq!(
            parse(&format!("{secret}\r\n# {secret}\n\n {secret}2"))
                .unwrap()
                .len(),
            2
        );
        for text in ["\n", &secret[1..], &format!("# {secret}")] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}

//! The rule for `--app-secret-file`: comments, `PUBLIC KEY` blocks, and one secret on each other line.
//!
//! Whoever knows a line that counts as a secret can sign in as any user, and nothing else would reveal the mistake. So
//! one public or doubtful line refuses the whole file. The operator can vouch for a doubtful line with a mark above it.
//! The mark is a comment, so that older gateways read the same keys from a marked file.

use super::{is_public, patterns, to_utf8};

/// The minimum length of a secret (RFC 7518, section 3.2). Every user holds a token signed with the secret, and could
/// use that token to guess a shorter secret by brute force.
const MIN_SECRET_BYTES: usize = 32;
const MARK: &str = "# wiber: secret";
const BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
const END: &str = "-----END PUBLIC KEY-----";

/// The keys of a file, in their order. There is at least one key.
pub struct KeyFile {
    /// All of these verify tokens, and the first one signs them.
    pub secrets: Vec<Secret>,
    pub public_keys: Vec<PublicKey>,
}

/// A secret for HMAC.
pub struct Secret {
    pub text: String,
    /// The secret with its byte order mark or other invisible padding, if it has any. A backend that reads the file
    /// with another JWT library signs with this text.
    pub padded: Option<String>,
}

/// A complete PEM block, whose content is not checked yet.
pub struct PublicKey {
    /// The number of the block's first line, from 1.
    pub line: usize,
    pub pem: String,
}

/// The reason for refusing a file. It has the number of a line, but never its text, which could be a secret.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    #[error(
        "found no secret or public key, and lines that begin with `#` are comments: make a secret with `openssl rand -hex 32`"
    )]
    Empty,
    #[error("line {0} begins an incomplete public key: copy the whole key again")]
    Incomplete(usize),
    #[error("line {0} is not text: save the file as UTF-8")]
    NotText(usize),
    #[error(
        "line {0} is public text, or a key in another form: remove it. Write a public key as `openssl pkey -pubout` or `openssl x509 -pubkey -noout` prints it"
    )]
    Public(usize),
    #[error(
        "line {0} has fewer than 32 bytes: remove it, or make a secret with `openssl rand -hex 32`. A comment begins with `#`, and a public key with `{BEGIN}`"
    )]
    Short(usize),
    #[error(
        "line {0} {1}: correct or remove it. If the whole line is a secret, put the line `{MARK}` above it"
    )]
    Doubtful(usize, &'static str),
}

impl KeyFile {
    pub fn parse(bytes: &[u8]) -> Result<Self, KeyFileError> {
        let text = String::from_utf8_lossy(&to_utf8(bytes)).replace("\r\n", "\n");
        let saved: Vec<&str> = text.split(['\r', '\n']).collect();
        let lines: Vec<String> = saved
            .iter()
            .map(|line| patterns::PADDING.replace_all(line, "").into_owned())
            .collect();
        let mut content = lines
            .iter()
            .map(String::as_str)
            .enumerate()
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let (mut candidates, mut public_keys) = (Vec::new(), Vec::new());
        while let Some((at, line)) = content.next() {
            if line == BEGIN {
                let pem = pem_block(content.by_ref().map(|(_, line)| line))
                    .ok_or(KeyFileError::Incomplete(at + 1))?;
                public_keys.push(PublicKey { line: at + 1, pem });
            } else {
                candidates.push((at, line));
            }
        }
        let mut secrets = Vec::new();
        for &(at, line) in &candidates {
            check_secret(at + 1, line)?;
            let is_marked = at > 0 && lines[at - 1] == MARK;
            if !is_marked && let Some(reason) = doubt(line, candidates.len(), !public_keys.is_empty()) {
                return Err(KeyFileError::Doubtful(at + 1, reason));
            }
            let padded = saved[at].trim();
            secrets.push(Secret {
                text: line.to_owned(),
                padded: (padded != line).then(|| padded.to_owned()),
            });
        }
        if secrets.is_empty() && public_keys.is_empty() {
            return Err(KeyFileError::Empty);
        }
        Ok(Self { secrets, public_keys })
    }
}

/// Takes the lines after `BEGIN` up to `END`, and returns the whole block.
fn pem_block<'a>(lines: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut block = vec![BEGIN];
    for line in lines {
        block.push(line);
        if !patterns::PEM_BODY.is_match(line) {
            return (line == END).then(|| block.join("\n"));
        }
    }
    None
}

/// Makes the checks that the mark does not lift.
fn check_secret(number: usize, line: &str) -> Result<(), KeyFileError> {
    if patterns::NOT_TEXT.is_match(line) {
        Err(KeyFileError::NotText(number))
    } else if is_public(line) {
        Err(KeyFileError::Public(number))
    } else if line.len() < MIN_SECRET_BYTES {
        Err(KeyFileError::Short(number))
    } else {
        Ok(())
    }
}

/// Returns why the line may not be meant as a secret. A sentence passes only as the file's sole key: if it is no
/// passphrase, then no real token works, and the operator notices.
fn doubt(line: &str, secrets: usize, has_public_key: bool) -> Option<&'static str> {
    let lower = line.to_ascii_lowercase();
    let found = patterns::DOUBTS
        .iter()
        .find(|(_, pattern)| pattern.is_match(&lower));
    let is_note = (has_public_key || secrets > 1)
        && (patterns::PROSE.is_match(line) || patterns::LABEL.is_match(line))
        || has_public_key && patterns::KEY_ID.is_match(&lower);
    found
        .map(|(reason, _)| *reason)
        .or(is_note.then_some("looks like a note on another key"))
}

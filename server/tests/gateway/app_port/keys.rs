//! Tests which lines of `--app-secret-file` become keys, and what a reload changes.

use std::fs;

use serde_json::{Value, json};
use wiber_net::secrets::key_file::KeyFile;
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{Rig, SECRET, claims, signed_with};

const EXAMPLES: &str = include_str!("../../../../node/sdk/tests/key-files.json");
const MARK: &str = "# wiber: secret\n";

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().unwrap().iter().map(|text| text.as_str().unwrap())
}

/// Parses the file of one example, and compares the result with the example's keys or error.
fn check(row: &Value) {
    let text = row["text"].as_str().unwrap();
    let bytes: Vec<u8> = match row["encoding"].as_str() {
        Some("utf-16-le") => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        Some("utf-16-be") => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        Some("latin-1") => text.chars().map(|sign| u8::try_from(sign).unwrap()).collect(),
        _ => text.into(),
    };
    match KeyFile::parse(&bytes).map_err(|error| error.to_string()) {
        Ok(file) => {
            let secrets: Vec<_> = file.secrets.iter().map(|secret| &secret.text).collect();
            assert_eq!(json!(secrets), row["secrets"], "{row}");
            assert_eq!(
                file.public_keys.len() as u64,
                row["public_keys"].as_u64().unwrap_or(0),
                "{row}"
            );
        }
        Err(error) => {
            assert!(
                row["error"]
                    .as_str()
                    .is_some_and(|start| error.starts_with(start)),
                "{row}: {error}"
            );
            assert!(text.lines().all(|line| line.len() < 30 || !error.contains(line)));
        }
    }
}

#[test]
fn the_rule_holds_for_the_examples_that_the_libraries_share() {
    let examples: Value = serde_json::from_str(EXAMPLES).unwrap();
    examples["files"].as_array().unwrap().iter().for_each(check);
    for line in texts(&examples["secrets"]) {
        check(&json!({"text": line, "secrets": [line]}));
    }
    for line in texts(&examples["public"]) {
        check(&json!({"text": line, "error": "line 1 is public"}));
        check(&json!({"text": format!("{MARK}{line}"), "error": "line 2 is public"}));
    }
    for (reason, lines) in examples["doubtful"].as_object().unwrap() {
        for line in texts(lines) {
            check(&json!({"text": line, "error": format!("line 1 {reason}")}));
            check(&json!({"text": format!("{MARK}{line}"), "secrets": [line]}));
        }
    }
}

#[test]
fn a_refused_file_changes_no_key_and_each_load_is_logged() {
    let (rig, ada) = (Rig::new(&[]), claims("ada", &json!({})));
    let admits = |secret: &str| {
        rig.unauthenticated_socket()
            .connect(&signed_with(secret, &ada))
            .is_ok()
    };
    let save = |text: String, logged: &str| {
        fs::write(rig.home.path("secret"), text).unwrap();
        wait_for(logged, TIMEOUT, || rig.home.log().contains(logged).then_some(()));
    };
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .public_key_pem();
    let (new, title) = (SECRET.to_uppercase(), "The public key of our login service");

    save(format!("{new}\n{title}\n{key}"), "line 2 looks like a note");
    assert_eq!([SECRET, &new, title].map(admits), [true, false, false]);

    let (padded, comment) = (format!("\u{feff}{new}"), format!("\u{feff}# {title}"));
    save(
        format!("{padded}\r\n{comment}\r\n{key}"),
        "1 secret and 1 public key (P-256)",
    );
    assert_eq!(
        [SECRET, &new, &padded, &comment].map(admits),
        [false, true, true, false]
    );

    let log = rig.home.log();
    assert_eq!(log.matches("1 secret and 0 public keys").count(), 1);
    assert!(!log.contains(&new) && !log.contains(title));
}

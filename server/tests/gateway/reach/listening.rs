//! Tests `--bind` and HTTPS.

use std::{
    fs,
    io::{self, Write},
    net::TcpStream,
    process::{Command, Stdio},
};

use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::ring, pki_types::CertificateDer,
};
use wiber_testkit::{TIMEOUT, wait_for, with_open_files};

use super::{is_command_available, output_of, token};
use crate::{home::TestGateway, http::connect, start::start_error};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the address 127.0.0.2")]
fn the_gateway_listens_only_on_the_bind_address() {
    let mut home = TestGateway::without_gateway(1);
    home.start_gateway_with(&["--bind", "localhost"]);
    assert_eq!(home.get("/api/cluster").status, 200);
    assert!(TcpStream::connect(("127.0.0.2", home.port)).is_err());
}

#[test]
fn invalid_options_are_reported_before_anything_is_written() {
    let home = TestGateway::without_gateway(1);
    for (options, expected) in [
        ("--bind nowhere", "expected an IP address"),
        ("--public-url example.org", "https://"),
        ("--tls-cert cert.pem", "--tls-key"),
        ("--tls-cert missing.pem --tls-key missing.pem", "missing.pem"),
    ] {
        let text = start_error(&home, |command| {
            command.args(options.split(' '));
        });
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn https_has_a_secure_cookie_and_readable_refusals() {
    if !is_command_available("curl --version") {
        return;
    }
    let mut home = TestGateway::without_gateway(1);
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (cert, key) = (home.path("cert.pem"), home.path("key.pem"));
    fs::write(&cert, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let mut command = with_open_files(256, &home.command());
    command
        .env("WIBER_TLS_CERT", &cert)
        .env("WIBER_TLS_KEY", &key)
        .stdout(Stdio::piped())
        .stderr(home.log_file());
    home.launch(command);
    let origin = format!("https://127.0.0.1:{}", home.port);
    let curl = |method: &str, path: &str| {
        let options = [
            "-sSi",
            "--noproxy",
            "*",
            "-X",
            method,
            "-H",
            &format!("origin: {origin}"),
            "--cacert",
        ];
        output_of(
            Command::new("curl")
                .args(options)
                .arg(&cert)
                .arg(format!("{origin}{path}")),
        )
    };
    let renewed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&key, renewed.signing_key.serialize_pem()).unwrap();
    wait_for("a warning", TIMEOUT, || {
        home.log().find("this key does not belong")
    });
    assert!(curl("GET", "/api/metrics").contains("wiber_certificate_expiry_timestamp_seconds 67090118400"));
    fs::write(&cert, renewed.cert.pem()).unwrap();
    wait_for("the new certificate", TIMEOUT, || {
        let mut curl = Command::new("curl");
        curl.args(["--noproxy", "*", &format!("{origin}/api/healthz"), "--cacert"])
            .arg(&cert)
            .output()
            .unwrap()
            .status
            .success()
            .then_some(())
    });
    assert!(curl("POST", "/api/fn/stop_cluster").starts_with("HTTP/1.1 200"));
    assert!(curl("GET", &format!("/?token={}", token(&home, "look"))).contains("; Secure"));
    assert!(
        home.get("/").json()["detail"]
            .as_str()
            .unwrap()
            .contains("https://")
    );

    // Keep the connections busy with uploads, because the gateway would close an idle connection to admit a new one.
    let mut busy = Vec::new();
    wait_for("503", TIMEOUT, || {
        busy.extend((0..20).flat_map(|_| begin_upload(home.port, renewed.cert.der())));
        curl("GET", "/api/cluster")
            .starts_with("HTTP/1.1 503")
            .then_some(())
    });
}

/// Sends the head of a publish over HTTPS, without the body.
#[allow(deprecated, reason = "the gateway has no other provider than ring")]
fn begin_upload(port: u16, certificate: &CertificateDer<'static>) -> io::Result<impl Write + use<>> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let config = ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tls = ClientConnection::new(config.into(), "127.0.0.1".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(tls, connect(port));
    stream
        .write_all(b"POST /api/topics/t/records HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 1\r\n\r\n")?;
    Ok(stream)
}

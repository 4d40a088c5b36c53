//! `wiber certs`, wrong certificates, and a running cluster that turns TLS on.

use std::{fs, os::unix::fs::PermissionsExt as _};

use super::{Cluster, TIMEOUT, TRUST_LOOPBACK, wait_for};

#[test]
fn keys_are_private_and_a_later_node_gets_a_certificate_of_the_same_ca() {
    let mut cluster = Cluster::configure(1);
    cluster.ok("certs");
    let kept =
        ["certs/ca.pem", "certs/node-n1.key", "certs/time.key"].map(|file| (file, cluster.text_of(file)));
    cluster.configure_nodes(2);
    cluster.append_config(&format!(
        "tls: {{ dir: certs{TRUST_LOOPBACK} }}\nusers:\n{}",
        cluster.ok("certs --user 007")
    ));
    cluster.ok("certs");
    assert!(kept.iter().all(|(file, text)| cluster.text_of(file) == *text));
    for secret in ["ca.key", "time.key", "node-n2.key", "user-007.password"] {
        let mode = cluster
            .path("certs")
            .join(secret)
            .metadata()
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
    }
    cluster.start();
    cluster.configure_nodes(3);
    fs::remove_file(cluster.path("certs/ca.key")).unwrap();
    cluster.expect_failure("certs", 1, "ca.key is missing");
    cluster.expect_failure("certs --user ../x", 2, "a user's name");
}

#[test]
fn a_node_names_what_is_wrong_with_its_certificate_and_the_command_repairs_it() {
    let mut cluster = Cluster::configure(1);
    cluster.append_config("tls: { dir: certs }\n");
    let refuses = |cluster: &mut Cluster, expected: &str| {
        cluster.start_node(0);
        assert_eq!(cluster.wait_for_exit(0).code(), Some(2));
        assert!(cluster.text_of("n1.stderr").contains(expected), "{expected}");
        cluster.ok("certs");
    };
    refuses(&mut cluster, "ca.pem is missing; run `wiber certs`");
    fs::copy(cluster.path("certs/ca.key"), cluster.path("certs/node-n1.key")).unwrap();
    refuses(&mut cluster, "this key does not belong");
    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = rcgen::KeyPair::from_pem(&cluster.text_of("certs/node-n1.key")).unwrap();
    fs::write(
        cluster.path("certs/node-n1.pem"),
        expired.self_signed(&key).unwrap().pem(),
    )
    .unwrap();
    refuses(&mut cluster, "has expired");
    // A Mac has only the loopback address 127.0.0.1.
    if cfg!(target_os = "linux") {
        cluster.move_node_to_host(0, [127, 0, 0, 2].into());
        refuses(&mut cluster, "not for the host 127.0.0.2");
    }
    cluster.start();
}

#[test]
fn a_node_of_another_ca_is_refused_and_the_status_says_so() {
    let mut cluster = Cluster::configure(2);
    cluster.append_config("tls: { dir: first }\n");
    cluster.ok("certs --days 5");
    cluster.start_node(0);
    let warns = |cluster: &Cluster, at, text: &str| {
        wait_for(text, TIMEOUT, || {
            cluster.status(at)?["warnings"]
                .to_string()
                .contains(text)
                .then_some(())
        });
    };
    warns(&cluster, 0, "expires within 5 days");
    let (_, metrics) = cluster.get(0, "/metrics").unwrap();
    let expiry = metrics
        .lines()
        .find_map(|line| line.strip_prefix("wiber_certificate_expiry_timestamp_seconds "));
    let left_s = expiry.unwrap().parse::<u64>().unwrap() - std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert_eq!(left_s.div_ceil(86_400), 5);
    cluster.edit_config("first", "second");
    cluster.ok("certs");
    cluster.expect_failure("pub t x", 1, "signed by another CA");
    // Make n2 trust both CAs. Then n2 accepts n1's certificate, and it must be n1 that refuses the connection.
    fs::write(
        cluster.path("second/ca.pem"),
        cluster.text_of("second/ca.pem") + "\u{feff}" + &cluster.text_of("first/ca.pem"),
    )
    .unwrap();
    cluster.start_node(1);
    warns(
        &cluster,
        0,
        "n2: untrusted: the node's certificate is signed by another CA",
    );
    warns(&cluster, 1, "n1: untrusted: the other side ended the handshake");
}

#[test]
fn an_expiring_ca_of_a_bundle_and_an_expiring_intermediate_are_named() {
    let mut cluster = Cluster::configure(1);
    cluster.append_config("tls: { dir: certs }\n");
    cluster.ok("certs");
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    let in_days = |days: u64| now + std::time::Duration::from_hours(24 * days);
    for (file, days) in [("certs/ca.pem", 9), ("certs/node-n1.pem", 20)] {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + in_days(days);
        let added = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        fs::write(cluster.path(file), cluster.text_of(file) + &added.pem()).unwrap();
    }
    cluster.start();
    let status = cluster.ok("status");
    for text in [
        "ca.pem) expires within 9 days",
        "node-n1.pem) expires within 20 days",
    ] {
        assert!(status.contains(text), "{status}");
        wait_for("the log line", TIMEOUT, || {
            let log = fs::read_to_string(cluster.node_folder(0).join("logs/console.log")).ok()?;
            log.contains(text).then_some(())
        });
    }
    let (_, metrics) = cluster.get(0, "/metrics").unwrap();
    let earliest = format!(
        "\nwiber_certificate_expiry_timestamp_seconds {}\n",
        in_days(9).as_secs()
    );
    assert!(metrics.contains(&earliest), "{metrics}");
}

#[test]
fn a_running_cluster_turns_tls_on_node_by_node() {
    const OPTIONAL_TLS: &str = "dir: certs, optional: true";
    let mut cluster = Cluster::start(3);
    cluster.enable_tls_and_users("");
    cluster.expect_failure("pub t x --user admin", 1, "does not offer TLS");
    for (old, new) in [
        ("dir: certs", OPTIONAL_TLS),
        (OPTIONAL_TLS, "dir: certs, trust_loopback: true"),
    ] {
        cluster.edit_config(old, new);
        for at in 0..3 {
            cluster.stop(at);
            cluster.start_node(at);
            cluster.wait_until_ready();
            cluster.ok("pub t x --user admin");
            wait_for("answers to the time probes", TIMEOUT, || {
                let status = cluster.status(at)?;
                let peers = status["clock"]["peers"].as_array()?.iter();
                (peers.filter(|peer| peer["offset_ms"].is_number()).count() == 2).then_some(())
            });
        }
    }
    assert_eq!(cluster.ok("history t --user admin").lines().count(), 6);
    cluster.ok("members remove n3 --user ops");
}

#[test]
fn public_text_is_neither_a_password_nor_a_time_key() {
    let mut cluster = Cluster::configure(1);
    cluster.append_config("tls: { dir: certs }\n");
    cluster.ok("certs");
    let comment = "\u{feff}# Paste the secret below this line\r\n";
    fs::write(cluster.path("certs/user-shop.password"), comment).unwrap();
    cluster.expect_failure("certs --user shop", 1, "public text");
    for text in [
        comment.to_owned(),
        "\n".repeat(32),
        cluster.text_of("certs/ca.pem"),
    ] {
        fs::write(cluster.path("certs/time.key"), text).unwrap();
        cluster.start_node(0);
        assert_eq!(cluster.wait_for_exit(0).code(), Some(2));
        assert!(cluster.text_of("n1.stderr").contains("only public text"));
    }
}

#[test]
fn a_password_in_utf_16_has_the_same_hash() {
    let (cluster, file) = (Cluster::configure(1), "certs/user-shop.password");
    let entry = cluster.ok("certs --user shop");
    let text = format!("\u{feff}{}", cluster.text_of(file));
    let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(cluster.path(file), bytes).unwrap();
    assert_eq!(cluster.ok("certs --user shop"), entry);
}

#[test]
fn nodes_renew_their_own_certificates_and_the_command_logs_in_by_itself() {
    let mut cluster = Cluster::configure(2);
    let admin = r#"{ name: admin, publish: [">"], subscribe: [">"], manage: [">"] }"#;
    cluster.append_config(&format!(
        "tls: {{ dir: certs, automatic: true }}\nusers: [{admin}]\n"
    ));
    cluster.ok("certs");
    let start = |cluster: &mut Cluster, at| cluster.start_node_with(at, &["--certificate-seconds=3"]);
    (0..2).for_each(|at| start(&mut cluster, at));
    cluster.wait_until_ready();
    // After four renewals, the first certificate has expired.
    wait_for("the renewals", TIMEOUT, || {
        let log = cluster.text_of("data/n1/logs/console.log");
        (log.matches("renewed the certificate").count() >= 4).then_some(())
    });
    cluster.stop(1);
    start(&mut cluster, 1);
    cluster.wait_until_ready();
    cluster.ok("pub t x");
    cluster.expect_failure(
        "history t --user stranger --password-file certs/time.key",
        1,
        "unauthorized",
    );
}

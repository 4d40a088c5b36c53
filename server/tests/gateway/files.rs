//! Tests the files of the web page: compression, caching, and that no other file on the disk is served.

use std::fs;

use crate::{home::TestGateway, http::send_request};

fn with_site() -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    let pkg = home.path("site").join("pkg");
    fs::create_dir_all(&pkg).unwrap();
    fs::write(pkg.join("wiber.js"), "plain").unwrap();
    fs::write(pkg.join("wiber.js.br"), "brotli").unwrap();
    fs::write(pkg.join("wiber.wasm"), "wasm").unwrap();
    fs::write(home.path("site").join("favicon.svg"), "<svg/>").unwrap();
    fs::write(home.path("secret"), "secret").unwrap();
    let mut command = home.command();
    command.env("LEPTOS_SITE_ROOT", home.path("site"));
    home.launch(command);
    home
}

#[test]
fn the_files_of_the_page_are_inside_the_gateway() {
    let mut home = TestGateway::without_gateway(1);
    let mut command = home.command();
    command.current_dir("/");
    home.launch(command);
    let page = home.get("/");
    let is_stylesheet = |text: &&str| text.starts_with("/pkg/") && text.contains(".css");
    let path = page.text().split('"').find(is_stylesheet).unwrap();
    let plain = home.get(path);
    assert!(plain.text().contains("@font-face"));
    assert!(plain.header("cache-control").unwrap().contains("immutable"));
    for (accepted, encoding) in [
        ("gzip, br", Some("br")),
        ("br; q=0, GZIP;q=0.5", Some("gzip")),
        ("zstd", None),
    ] {
        let answer = send_request(home.port, "GET", path, &[("accept-encoding", accepted)], "");
        assert_eq!(answer.header("content-encoding"), encoding);
        assert_eq!(answer.body.len() < plain.body.len(), encoding.is_some());
    }

    let path = "/fonts/charis-sil-latin-400-normal.woff2";
    let font = home.get(path);
    assert!(font.body.starts_with(b"wOF2"));
    assert_eq!(font.header("cache-control"), Some("no-cache"));
    let status = |tag| send_request(home.port, "GET", path, &[("if-none-match", tag)], "").status;
    assert_eq!(status(font.header("etag").unwrap()), 304);
    assert_eq!(status(plain.header("etag").unwrap()), 200);
    assert_eq!(home.get("/pkg/wiber.0.css").status, 404);
}

#[test]
fn files_are_compressed_if_the_browser_accepts_it() {
    let home = with_site();
    let plain = home.get("/pkg/wiber.js");
    assert_eq!((plain.status, plain.text()), (200, "plain"));
    assert_eq!(plain.header("content-type"), Some("text/javascript"));
    let packed = send_request(
        home.port,
        "GET",
        "/pkg/wiber.js",
        &[("accept-encoding", "gzip, br")],
        "",
    );
    assert_eq!(
        (packed.text(), packed.header("content-encoding")),
        ("brotli", Some("br"))
    );
    assert_eq!(packed.header("content-type"), Some("text/javascript"));
    let wasm = send_request(
        home.port,
        "GET",
        "/pkg/wiber.wasm",
        &[("accept-encoding", "br")],
        "",
    );
    assert_eq!(
        (wasm.text(), wasm.header("content-type")),
        ("wasm", Some("application/wasm"))
    );
    assert_eq!(
        home.get("/favicon.svg").header("content-type"),
        Some("image/svg+xml")
    );
    assert_eq!(
        plain.header("cache-control"),
        Some("no-cache"),
        "a file name without a hash must be revalidated"
    );
    let since = plain.header("last-modified").unwrap();
    let unchanged = send_request(
        home.port,
        "GET",
        "/pkg/wiber.js",
        &[("if-modified-since", since)],
        "",
    );
    assert_eq!((unchanged.status, unchanged.text()), (304, ""));
}

#[test]
fn nothing_outside_the_site_is_served() {
    let home = with_site();
    for path in [
        "/../secret",
        "/pkg/../../secret",
        "/%2e%2e/secret",
        "/pkg/%2e%2e%2f%2e%2e%2fsecret",
        "/pkg",
        "/pkg/",
    ] {
        assert_eq!(home.get(path).status, 404, "{path}");
    }
}

#[test]
fn a_browser_gets_a_not_found_page() {
    let home = with_site();
    let page = send_request(home.port, "GET", "/nowhere", &[("accept", "text/html")], "");
    assert_eq!(page.status, 404);
    assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
    assert!(page.text().starts_with("<!DOCTYPE html>"));
    assert!(page.header("content-security-policy").unwrap().contains("nonce-"));
    let page = home.get("/");
    assert_eq!(
        (page.status, page.header("cache-control")),
        (200, Some("no-store"))
    );
    assert!(page.text().contains("n1"));
}

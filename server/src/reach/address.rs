//! Parses the values of `--bind` and `--public-url`.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use url::Url;

/// The first segments of the gateway's own paths. These are forbidden as the path prefix. With the prefix `/api`, for
/// example, the gateway could not tell whether a proxy has already removed the prefix.
const OWN_PATHS: [&str; 12] = [
    "/api",
    "/cluster",
    "/dm",
    "/fonts",
    "/live",
    "/login",
    "/logout",
    "/pkg",
    "/terminals",
    "/time",
    "/timeline",
    "/ws",
];

/// The address to listen on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bind {
    pub(super) ip: IpAddr,
    pub(super) port: Option<u16>,
}

impl FromStr for Bind {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = match text.split_once(':') {
            None if text == "localhost" => "127.0.0.1".to_owned(),
            Some(("localhost", port)) => format!("127.0.0.1:{port}"),
            _ => text.to_owned(),
        };
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self {
                ip: address.ip(),
                port: Some(address.port()),
            });
        }
        let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        match in_brackets.unwrap_or(&text).parse() {
            Ok(ip) => Ok(Self { ip, port: None }),
            Err(_) => Err("expected an IP address of this machine, such as 127.0.0.1, 0.0.0.0:8080 or [::]"),
        }
    }
}

/// The gateway's public URL, normalized in the same way as browsers normalize URLs.
#[derive(Clone, Debug)]
pub(crate) struct PublicUrl(Url);

impl PublicUrl {
    pub(crate) fn url(&self) -> &Url {
        &self.0
    }

    /// Returns the path without a final slash.
    pub(crate) fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or("expected a URL with http:// or https://, such as https://example.org/wiber")?;
        if !url.username().is_empty() || url.password().or(url.query()).or(url.fragment()).is_some() {
            return Err("expected only scheme, host, port and path, without a user, `?` or `#`".to_owned());
        }
        let prefix = url.path().trim_end_matches('/').to_owned();
        let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "/-._~".contains(sign);
        if !prefix.chars().all(is_plain) || prefix.contains("//") {
            return Err("the path may contain only A-Z, a-z, 0-9, `-._~` and single slashes".to_owned());
        }
        if OWN_PATHS.contains(&prefix.as_str()) {
            return Err(format!(
                "the gateway uses the path {prefix} itself; choose another one, such as /wiber"
            ));
        }
        url.set_path(&format!("{prefix}/"));
        Ok(Self(url))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bind_address_may_have_brackets_and_a_port() {
        for (text, ip, port) in [
            ("0.0.0.0", "0.0.0.0", None),
            ("localhost", "127.0.0.1", None),
            ("localhost:81", "127.0.0.1", Some(81)),
            ("::", "::", None),
            ("[::1]", "::1", None),
            ("[::1]:81", "::1", Some(81)),
        ] {
            let bind: Bind = text.parse().unwrap();
            assert_eq!((bind.ip.to_string().as_str(), bind.port), (ip, port));
        }
        for text in ["", "8080", "example.org", "127.0.0.1:99999", "[::1"] {
            assert!(text.parse::<Bind>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_public_url_is_normalized_or_refused() {
        for (text, url, prefix) in [
            ("HTTPS://Example.org:443", "https://example.org/", ""),
            ("http://[::1]:81/a/b//", "http://[::1]:81/a/b/", "/a/b"),
        ] {
            let public: PublicUrl = text.parse().unwrap();
            assert_eq!((public.url().as_str(), public.prefix()), (url, prefix));
        }
        for text in [
            "",
            "h",
            "h:80",
            "ftp://h",
            "http://u@h",
            "http://h?a",
            "http://h/a;b",
            "http://h//a",
            "http://h/api",
        ] {
            assert!(text.parse::<PublicUrl>().is_err(), "{text}");
        }
    }
}

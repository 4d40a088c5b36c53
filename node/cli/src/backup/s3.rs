//! Stores backup files under a prefix in an S3 bucket. Only GET, PUT, DELETE and listing are used, so any S3 server works.
//! All four are safe to repeat, so one function retries every request.

mod http;
mod keys;
mod listing;
mod profile;
mod proxy;
mod refusal;

use std::{
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use hyper::Method;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use url::Url;

pub(super) use self::listing::FileMetadata;
pub(crate) use self::proxy::ProxyOptions;
use self::{
    http::{CHECKSUM_HEADER, Http, Upload},
    keys::Keys,
    listing::{NextPage, Page},
    profile::{Profile, first_env_value},
    refusal::{Cause, Refusal, backoff},
};
use super::troubles::PermanentError;
use crate::{output::warn, outside};

/// How long a signature is valid. This time also allows for clock skew between this machine and the server.
const SIGNATURE_VALIDITY: Duration = Duration::from_mins(15);
/// The minimum time between two writes of the same key. Some servers refuse more frequent writes.
pub(super) const WRITE_PAUSE: Duration = Duration::from_secs(1);
/// How long a request is retried. A restore that takes hours should survive a restart of the server.
const RETRY_TIMEOUT: Duration = Duration::from_mins(2);
/// Used instead of `RETRY_TIMEOUT` if the caller has its own retry loop, or if the server has never answered.
pub(super) const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(3);
const DOUBLED_SLASH_HINT: &str = "the place has a doubled slash, which some servers drop or refuse; fill in what is missing there, or write one slash";

pub(crate) struct Bucket {
    /// The bucket and the prefix, as the user wrote them.
    pub(super) name: String,
    /// How long a request is retried.
    pub(super) patience: Duration,
    urls: rusty_s3::Bucket,
    /// The start of every key in this store. It is either empty or ends with a slash.
    prefix: String,
    keys: Keys,
    http: Http,
    /// See [`proxy::unused_proxy_hint`].
    proxy_hint: Option<String>,
    /// Whether any request has succeeded. A success proves that the address and the credentials were right.
    has_worked: AtomicBool,
    /// Whether a warning about retries was printed since the last successful request.
    has_warned: AtomicBool,
}

/// Returns the address of the bucket `name`.
fn locate(name: &str, profile: &Profile) -> anyhow::Result<rusty_s3::Bucket> {
    let region = first_env_value(&["AWS_REGION", "AWS_DEFAULT_REGION"]).or(profile.get("region"));
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let endpoint = first_env_value(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])
        .or(profile.get("s3.endpoint_url"))
        .or(profile.get("endpoint_url"));
    let style = first_env_value(&["AWS_S3_ADDRESSING_STYLE"]).or(profile.get("s3.addressing_style"));
    let style = match style.as_deref().unwrap_or("auto") {
        "path" => UrlStyle::Path,
        // A bucket name with a dot needs the path style, because a certificate's wildcard does not match dots.
        "auto" if endpoint.is_some() || name.contains('.') => UrlStyle::Path,
        "auto" | "virtual" => UrlStyle::VirtualHost,
        other => {
            bail!("AWS_S3_ADDRESSING_STYLE or addressing_style must be auto, path or virtual, not {other}")
        }
    };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let url = Url::parse(&endpoint)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.with_context(|| {
        format!("AWS_ENDPOINT_URL must be a URL such as https://s3.example.org, not {endpoint}")
    })?;
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "AWS_ENDPOINT_URL takes no login; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    );
    let host = url.host_str().unwrap_or_default().to_owned();
    rusty_s3::Bucket::new(url, style, name.to_owned(), region)
        .ok()
        .with_context(|| format!("{name}.{host} is not a host name; set AWS_S3_ADDRESSING_STYLE=path"))
}

impl Bucket {
    /// `place` is `bucket/prefix`.
    pub(super) fn new(place: &str, proxy: &ProxyOptions) -> anyhow::Result<Self> {
        let proxy = proxy.url()?;
        let place = place.trim_end_matches('/');
        let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
        ensure!(!name.is_empty(), "expected s3://bucket/prefix");
        ensure!(
            !(place.contains('@') && name.contains([':', '@'])),
            "expected s3://bucket/prefix without a login; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        );
        // Reject `.` and `..` in the prefix. A URL resolves these segments, but a listing uses the prefix literally. So
        // the listing would not find the uploaded files.
        ensure!(
            !place.split('/').any(|part| matches!(part, "." | "..")),
            "expected s3://bucket/prefix without `.` or `..` between its slashes"
        );
        let keys = Keys::find()?;
        // If the credentials come from the environment, read a profile only if the user has selected one. Otherwise a
        // default file could direct these credentials to another server.
        let profile = match (&keys, first_env_value(&["AWS_PROFILE", "AWS_CONFIG_FILE"])) {
            (Keys::Environment(_), None) => Profile::default(),
            _ => Profile::read()?,
        };
        let urls = locate(name, &profile)?;
        let ca = first_env_value(&["AWS_CA_BUNDLE"])
            .or(profile.get("ca_bundle"))
            .map(PathBuf::from);
        let tls = (urls.base_url().scheme() == "https").then(|| outside::tls(ca.as_deref(), None));
        Ok(Self {
            name: format!("s3://{place}"),
            patience: RETRY_TIMEOUT,
            prefix: if prefix.is_empty() {
                String::new()
            } else {
                format!("{prefix}/")
            },
            keys,
            proxy_hint: proxy::unused_proxy_hint().filter(|_| proxy.is_none()),
            http: Http::new(urls.base_url(), tls.transpose()?, proxy)?,
            urls,
            has_worked: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        })
    }

    pub(super) fn get(&self, key: &str) -> anyhow::Result<Option<Bytes>> {
        let key = format!("{}{key}", self.prefix);
        self.request(&Method::GET, None, &|keys| {
            self.urls.get_object(Some(keys), &key).sign(SIGNATURE_VALIDITY)
        })
    }

    pub(super) fn put(&self, key: &str, bytes: &Bytes) -> anyhow::Result<()> {
        let key = format!("{}{key}", self.prefix);
        // Send a checksum, because a bucket with Object Lock requires it. Use MD5, which every S3 server supports.
        let checksum = data_encoding::BASE64.encode(&md5::compute(bytes).0);
        let answer = self.request(&Method::PUT, Some((bytes, &checksum)), &|keys| {
            let mut action = self.urls.put_object(Some(keys), &key);
            action.headers_mut().insert(CHECKSUM_HEADER, &*checksum);
            action.sign(SIGNATURE_VALIDITY)
        })?;
        answer.map(drop).context("the server answers 404")
    }

    pub(super) fn delete(&self, key: &str) -> anyhow::Result<()> {
        let key = format!("{}{key}", self.prefix);
        let sign = |keys: &Credentials| self.urls.delete_object(Some(keys), &key).sign(SIGNATURE_VALIDITY);
        self.request(&Method::DELETE, None, &sign).map(drop)
    }

    fn has_doubled_slash(&self) -> bool {
        self.prefix.starts_with('/') || self.prefix.contains("//")
    }

    pub(super) fn list(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let (files, _) = self.list_pages(None)?;
        // A doubled slash in the prefix is an error only if the listing is empty. Some servers accept doubled slashes,
        // and an existing backup there must stay usable.
        if files.is_empty() && self.has_doubled_slash() {
            bail!(PermanentError(DOUBLED_SLASH_HINT.to_owned()));
        }
        Ok(files.into_iter().map(|(key, about)| (key, about.bytes)).collect())
    }

    /// See [`super::store::Store::sizes`].
    pub(super) fn sizes(&self, keys: &[&str]) -> anyhow::Result<Vec<Option<FileMetadata>>> {
        let (mut files, is_complete) = self.list_pages(keys.first().copied())?;
        files.sort_unstable();
        let is_covered =
            |key: &&str| is_complete || files.last().is_some_and(|(last, _)| *key <= last.as_str());
        let size = |key| Some(files[files.binary_search_by(|(own, _)| own.as_str().cmp(key)).ok()?].1);
        Ok(keys.iter().copied().take_while(is_covered).map(size).collect())
    }

    /// Lists all files if `from` is `None`. Otherwise lists only the page that begins at the key `from`. The returned
    /// flag is true if no further page follows.
    fn list_pages(&self, from: Option<&str>) -> anyhow::Result<(Vec<(String, FileMetadata)>, bool)> {
        let (mut files, mut next) = (Vec::<(String, FileMetadata)>::new(), None::<NextPage>);
        loop {
            let body = self.request(&Method::GET, None, &|keys| {
                let mut listing = self.urls.list_objects_v2(Some(keys));
                listing.with_prefix(&*self.prefix);
                // Do not ask for URL-encoded keys, because some servers would encode them without saying so in the
                // answer.
                listing.query_mut().remove("encoding-type");
                match (&next, from) {
                    (Some(NextPage::Token(token)), _) => listing.with_continuation_token(token),
                    (Some(NextPage::After(key)), _) => {
                        listing.with_start_after(key);
                        listing.query_mut().insert("marker", key);
                    }
                    (None, Some(key)) => {
                        listing.with_start_after(format!("{}{}", self.prefix, &key[..key.len() - 1]));
                    }
                    (None, None) => {}
                }
                listing.sign(SIGNATURE_VALIDITY)
            })?;
            let page = Page::parse(&body.context("the server answers 404")?)
                .context("the server's answer is not a listing")?;
            let before = std::mem::replace(&mut next, page.next()?);
            ensure!(
                next.is_none() || next != before,
                "the server repeats a page of its listing"
            );
            // Skip folders, which some servers list as well.
            for (key, about) in page.files.iter().filter(|(key, _)| !key.ends_with('/')) {
                files.extend(key.strip_prefix(&self.prefix).map(|key| (key.to_owned(), *about)));
            }
            if next.is_none()
                || from
                    .zip(files.last())
                    .is_some_and(|(key, (last, _))| key <= last.as_str())
            {
                return Ok((files, next.is_none()));
            }
        }
    }

    fn with_hint(&self, error: anyhow::Error) -> anyhow::Error {
        match &self.proxy_hint {
            Some(hint) => anyhow!("{error:#}{hint}"),
            None => error,
        }
    }

    /// Signs and sends a request, with retries until it succeeds or `patience` has passed. Returns `None` if the key does
    /// not exist.
    fn request(
        &self,
        method: &Method,
        upload: Upload<'_>,
        sign: &dyn Fn(&Credentials) -> Url,
    ) -> anyhow::Result<Option<Bytes>> {
        let (began, mut failures, mut has_replaced) = (Instant::now(), 0, false);
        let succeed = |found| {
            self.has_worked.store(true, Relaxed);
            self.has_warned.store(false, Relaxed);
            Ok(found)
        };
        loop {
            let (keys, has_worked) = (self.keys.current(), self.has_worked.load(Relaxed));
            let (error, patience, asked) = match self.http.send(method, &sign(&keys), upload) {
                Ok(answer) if answer.status().is_success() => return succeed(Some(answer.into_body())),
                Ok(answer) => {
                    let Refusal { cause, reason, pause } = Refusal::from_response(
                        &answer,
                        &self.http.responder_name(),
                        method == Method::DELETE,
                    );
                    match cause {
                        Cause::Missing => return succeed(None),
                        Cause::Passing => {}
                        // Reload the credentials and keep retrying, because renewed credentials may be written to their
                        // file a little late.
                        Cause::Credentials if has_worked && matches!(self.keys, Keys::Profile(_)) => {
                            self.keys.replace(&keys);
                        }
                        // Retry once with new credentials. Do not retry a deletion: a server also refuses to delete a
                        // locked file, and new credentials would not help with that.
                        Cause::Credentials | Cause::Denied
                            if method != Method::DELETE && !has_replaced && self.keys.replace(&keys) =>
                        {
                            has_replaced = true;
                        }
                        Cause::Lasting if !has_worked && self.has_doubled_slash() => {
                            bail!(PermanentError(format!("{reason} ({DOUBLED_SLASH_HINT})")));
                        }
                        // Add the proxy hint, because a firewall or the bucket's policy may admit only requests through
                        // the proxy.
                        Cause::Denied if !has_worked => {
                            bail!(PermanentError(
                                reason + self.proxy_hint.as_deref().unwrap_or_default()
                            ))
                        }
                        _ => bail!(PermanentError(reason)),
                    }
                    (anyhow!(reason), self.patience, pause)
                }
                Err(error) if has_worked => (self.with_hint(error), self.patience, Duration::ZERO),
                Err(error) => (self.with_hint(error), SHORT_RETRY_TIMEOUT, Duration::ZERO),
            };
            if failures > 0 && began.elapsed() >= patience {
                return Err(error);
            }
            if (SHORT_RETRY_TIMEOUT..patience).contains(&began.elapsed())
                && !self.has_warned.swap(true, Relaxed)
            {
                warn(&format!(
                    "{}: {error:#}; trying again for up to {} s",
                    self.name,
                    patience.as_secs()
                ));
            }
            let least = upload.map_or(asked, |_| asked.max(WRITE_PAUSE));
            thread::sleep(backoff(failures).max(least));
            failures += 1;
        }
    }
}

//! Parses one page of a bucket's listing.
//!
//! Servers differ in their XML namespace, in their extra elements, and in whether they support version 2 of the request. So
//! the parser looks only at the local names of the elements that it needs. An incomplete page is an error, because the
//! omitted files would count as lost.

use std::mem::take;

use anyhow::{Context as _, bail, ensure};
use chrono::DateTime;
use percent_encoding::percent_decode_str;
use xmlparser::{ElementEnd, Token, Tokenizer};

/// What a listing says about a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::backup) struct FileMetadata {
    pub bytes: u64,
    /// When the file was written, by the store's clock. 0 if the store reports no time.
    pub written_us: i64,
}

/// Where the next page begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextPage {
    Token(String),
    /// The next page begins after this key. Used for a server that supports only version 1 of the listing request, and
    /// so sends no continuation token.
    After(String),
}

#[derive(Default)]
pub(super) struct Page {
    pub files: Vec<(String, FileMetadata)>,
    token: String,
    is_truncated: Option<bool>,
}

impl Page {
    pub(super) fn parse(body: &[u8]) -> anyhow::Result<Self> {
        let (mut page, mut file, mut is_encoded) =
            (Self::default(), <(String, FileMetadata)>::default(), false);
        let (mut path, mut content) = (Vec::new(), String::new());
        for token in Tokenizer::from(str::from_utf8(body)?.trim_start()) {
            match token? {
                Token::ElementStart { local, .. } => {
                    ensure!(
                        !path.is_empty()
                            || local.starts_with("ListBucket")
                            || local.starts_with("ListObjects"),
                        "it begins with <{}>",
                        local.as_str()
                    );
                    path.push(local.as_str());
                    content.clear();
                }
                Token::Text { text } => content += &unescaped(&text).context("it has an unknown entity")?,
                Token::Cdata { text, .. } => content += &text,
                Token::ElementEnd {
                    end: ElementEnd::Close(..) | ElementEnd::Empty,
                    ..
                } => {
                    match path[..] {
                        [_, "Contents", "Key"] => file.0 = take(&mut content),
                        [_, "Contents", "Size"] => file.1.bytes = content.trim().parse()?,
                        [_, "Contents", "LastModified"] => {
                            let time = DateTime::parse_from_rfc3339(content.trim());
                            file.1.written_us = time.map_or(0, |time| time.timestamp_micros());
                        }
                        [_, "Contents"] => page.files.push(take(&mut file)),
                        [_, "NextContinuationToken"] => page.token = take(&mut content),
                        [_, "IsTruncated"] => {
                            page.is_truncated = Some(content.trim().to_lowercase().parse()?);
                        }
                        [_, "EncodingType"] => is_encoded = content.trim() == "url",
                        [_] if is_encoded => return Ok(page.with_decoded_keys()),
                        [_] => return Ok(page),
                        _ => {}
                    }
                    path.pop();
                }
                _ => {}
            }
        }
        bail!("it is incomplete")
    }

    fn with_decoded_keys(mut self) -> Self {
        for (key, _) in &mut self.files {
            *key = percent_decode_str(&key.replace('+', " "))
                .decode_utf8_lossy()
                .into_owned();
        }
        self
    }

    pub(super) fn next(&self) -> anyhow::Result<Option<NextPage>> {
        Ok(match (self.is_truncated, self.token.is_empty()) {
            (Some(false), _) | (None, true) => None,
            (_, false) => Some(NextPage::Token(self.token.clone())),
            (Some(true), true) => {
                let (last, _) = self
                    .files
                    .last()
                    .context("the listing does not say where it goes on")?;
                Some(NextPage::After(last.clone()))
            }
        })
    }
}

/// Decodes character and entity references (XML 1.0, section 4.1).
fn unescaped(text: &str) -> Option<String> {
    let mut parts = text.split('&');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once(';')?;
        plain.push(match name {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => char::from_u32(match name.strip_prefix("#x") {
                Some(digits) => u32::from_str_radix(digits, 16).ok()?,
                None => name.strip_prefix('#')?.parse().ok()?,
            })?,
        });
        plain += rest;
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_dialect_gives_the_same_key_and_no_part_of_it_is_a_listing() {
        for body in [
            "<?xml version='1.0'?><ListBucketResult xmlns='other'><Contents><Key>a &amp;&#x2b;</Key><Owner/></Contents></ListBucketResult>",
            "<s:ListBucketResult xmlns:s='x'>\n<s:Contents><s:Key><![CDATA[a &+]]></s:Key></s:Contents></s:ListBucketResult>",
            "<ListBucketResult><Contents><Key>a+%26%2B</Key></Contents><EncodingType>url</EncodingType></ListBucketResult>",
        ] {
            let body = body.as_bytes();
            assert_eq!(
                Page::parse(body).unwrap().files,
                [("a &+".to_owned(), FileMetadata::default())]
            );
            assert!((0..body.len()).all(|end| Page::parse(&body[..end]).is_err()));
        }
        assert!(Page::parse(b"<html></html>").is_err());
    }
}

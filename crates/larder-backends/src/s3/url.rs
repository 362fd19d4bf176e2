//! The URL of a prefix in a bucket. It never contains credentials, and its errors never repeat it, because a
//! user may have put them there.

use larder_core::{Error, Result};
use rusty_s3::{Bucket, UrlStyle};
use std::fmt;
use std::str::FromStr;

/// The region of a URL without one. Most stores other than AWS accept it.
const DEFAULT_REGION: &str = "us-east-1";
/// The longest prefix. S3 allows 1,024 bytes for a whole name.
const PREFIX_MAX_BYTES: usize = 800;

/// A prefix in a bucket: `s3://BUCKET/PREFIX?endpoint=URL&region=REGION`. Only the bucket is required.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Url {
    bucket: String,
    /// Has no slash at either end, and may be empty.
    prefix: String,
    /// `None` for AWS.
    endpoint: Option<String>,
    region: Option<String>,
}

impl S3Url {
    /// Sets the endpoint and the region, each unless the URL has its own. Empty values count as `None`.
    ///
    /// # Errors
    /// `Invalid` if one that is needed is not valid.
    pub fn with_defaults(mut self, endpoint: Option<&str>, region: Option<&str>) -> Result<Self> {
        if self.endpoint.is_none() {
            self.endpoint = endpoint.filter(|text| !text.is_empty()).map(parse_endpoint).transpose()?;
        }
        if self.region.is_none() {
            self.region = region.filter(|text| !text.is_empty()).map(parse_region).transpose()?;
        }
        self.signer()?;
        Ok(self)
    }

    pub(super) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }

    /// Returns the name of an object in the whole bucket.
    pub(super) fn key(&self, name: &str) -> Result<String> {
        // An empty name would mean the bucket itself, and dots could leave the prefix.
        if !is_path(name) {
            return Err(Error::invalid(format!("{name:?} cannot be the name of an object")));
        }
        Ok(if self.prefix.is_empty() { name.to_owned() } else { format!("{}/{name}", self.prefix) })
    }

    /// Returns what makes the URLs of requests.
    pub(super) fn signer(&self) -> Result<Bucket> {
        let region = self.region();
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        let aws = format!("https://s3.{region}.amazonaws.com{country}");
        // The certificates of AWS cover one label before the host.
        let is_label = self.bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let style = if self.endpoint.is_none() && is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = self.endpoint.as_ref().unwrap_or(&aws).parse().map_err(|_| bad_endpoint())?;
        Bucket::new(endpoint, style, self.bucket.clone(), region.to_owned()).map_err(|_| bad_endpoint())
    }
}

impl FromStr for S3Url {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let Some(rest) = text.trim().strip_prefix("s3://") else {
            return Err(invalid("the URL of a bucket begins with s3://"));
        };
        let (path, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        if bucket.contains(':') && path.contains('@') {
            return Err(has_credentials());
        }
        if !is_name(bucket) {
            return Err(invalid("the name of a bucket has letters, digits, dots and hyphens"));
        }
        let prefix = prefix.trim_end_matches(|last: char| last == '/' || last.is_whitespace());
        if prefix.len() > PREFIX_MAX_BYTES || !(prefix.is_empty() || is_path(prefix)) {
            return Err(invalid("the prefix is too long, or a part of it is empty or consists of dots"));
        }
        // Without this, a forgotten question mark would send the copy to AWS.
        if prefix.contains(['&', '=', '#']) {
            return Err(invalid("a prefix cannot contain &, = or #, and options follow a question mark"));
        }
        let mut url = Self { bucket: bucket.into(), prefix: prefix.into(), endpoint: None, region: None };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", value)) if url.endpoint.is_none() => {
                    url.endpoint = Some(parse_endpoint(value)?);
                }
                Some(("region", value)) if url.region.is_none() => url.region = Some(parse_region(value)?),
                _ => return Err(invalid("the options of a bucket are endpoint and region, each once")),
            }
        }
        url.signer()?;
        Ok(url)
    }
}

impl fmt::Display for S3Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.bucket)?;
        if !self.prefix.is_empty() {
            write!(f, "/{}", self.prefix)?;
        }
        let mut separator = '?';
        for (name, value) in [("endpoint", &self.endpoint), ("region", &self.region)] {
            if let Some(value) = value {
                write!(f, "{separator}{name}={value}")?;
                separator = '&';
            }
        }
        Ok(())
    }
}

/// Accepts a URL, or a host, which means HTTPS.
fn parse_endpoint(text: &str) -> Result<String> {
    if text.contains('@') {
        return Err(has_credentials());
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let endpoint = format!("{scheme}://{}", rest.trim_end_matches('/'));
    let is_plain = rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:/[]".contains(&byte));
    let is_valid = matches!(scheme, "http" | "https") && is_plain && endpoint.parse::<http::Uri>().is_ok();
    if is_valid { Ok(endpoint) } else { Err(bad_endpoint()) }
}

fn parse_region(text: &str) -> Result<String> {
    if is_name(text) { Ok(text.to_owned()) } else { Err(invalid("a region has letters, digits and hyphens")) }
}

/// Returns true if `text` can name a bucket, a region or an error.
pub(super) fn is_name(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    is_plain && text.len() <= 63 && text.starts_with(|first: char| first.is_ascii_alphanumeric())
}

fn is_path(text: &str) -> bool {
    text.split('/').all(|part| !matches!(part.trim(), "" | "." | "..")) && !text.contains(char::is_control)
}

fn invalid(what: &str) -> Error {
    Error::invalid(what).advise(
        "write s3://BUCKET/PREFIX?region=REGION for AWS, and s3://BUCKET/PREFIX?endpoint=https://HOST for \
         another store",
    )
}

fn bad_endpoint() -> Error {
    invalid("the endpoint is not an HTTP or HTTPS URL")
}

fn has_credentials() -> Error {
    Error::invalid("the URL of a bucket must not contain credentials")
        .advise("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// URLs, and where they store the object `a/1`.
    const VALID: [[&str; 2]; 8] = [
        ["s3://photos", "https://photos.s3.us-east-1.amazonaws.com/a/1"],
        [
            "s3://photos/my drive/?region=eu-west-1",
            "https://photos.s3.eu-west-1.amazonaws.com/my%20drive/a/1",
        ],
        ["s3://a.example/p", "https://s3.us-east-1.amazonaws.com/a.example/p/a/1"],
        ["s3://photos?region=cn-north-1", "https://photos.s3.cn-north-1.amazonaws.com.cn/a/1"],
        ["s3://photos/p/q?endpoint=s3.example/", "https://s3.example/photos/p/q/a/1"],
        ["s3://photos/?region=garage&endpoint=http://[::1]:3900", "http://[::1]:3900/photos/a/1"],
        ["s3://photos?endpoint=xn--bcher-kva.example", "https://xn--bcher-kva.example/photos/a/1"],
        ["s3://photos?endpoint=https://example.org/s3", "https://example.org/s3/photos/a/1"],
    ];

    fn place(url: &S3Url) -> String {
        let key = url.key("a/1").expect("the name is valid");
        url.signer().expect("the URL was checked").object_url(&key).to_string()
    }

    #[test]
    fn a_url_names_the_place_of_objects() {
        for [text, expected] in VALID {
            assert_eq!(place(&text.parse().expect(text)), expected);
        }
    }

    #[test]
    fn defaults_fill_only_what_a_url_lacks() {
        let url: S3Url = "s3://photos?region=own".parse().expect("the URL is valid");
        let url = url.with_defaults(Some("http://host:9000"), Some("other")).expect("they are valid");
        assert_eq!(url.to_string(), "s3://photos?endpoint=http://host:9000&region=own");
    }

    #[test]
    fn wrong_urls_are_refused_and_never_repeated() {
        for text in [
            "https://secret.example/photos",
            "s3://",
            "s3://id:secret@photos/p",
            "s3://id:secret/more@photos/p",
            "s3://photos/../secret",
            "s3://photos/p&endpoint=secret",
            "s3://photos?endpoint=https://id:secret@host",
            "s3://photos?endpoint=ftp://secret",
            "s3://photos?endpoint=",
            "s3://photos?endpoint=host?region=secret",
            "s3://photos?password=secret",
            "s3://photos?region=a&region=secret",
        ] {
            let error = text.parse::<S3Url>().expect_err(text);
            assert!(!error.to_string().contains("secret") && error.hint().is_some(), "{text}: {error}");
        }
    }

    #[test]
    fn no_name_leaves_the_prefix() {
        let url: S3Url = "s3://photos/p".parse().expect("the URL is valid");
        assert!(["", "/", "..", "a/../..", "a/"].iter().all(|name| url.key(name).is_err()));
    }

    #[test]
    fn no_url_panics_or_changes_when_it_is_shown() {
        larder_testkit::fuzz_text(&VALID.map(|[text, _]| text), |text| {
            if let Ok(url) = text.parse::<S3Url>() {
                let shown: S3Url = url.to_string().parse().expect("what is shown is valid");
                assert_eq!(place(&shown), place(&url));
            }
        });
    }
}

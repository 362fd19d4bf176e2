//! The URL of a prefix in a bucket. A valid URL never contains credentials, but errors never quote
//! the input, because a user may have included them anyway.

use larder_core::{Error, Result};
use rusty_s3::{Bucket, UrlStyle};
use std::fmt;
use std::str::FromStr;

/// The region used if the URL does not specify one. Most non-AWS stores accept it.
const DEFAULT_REGION: &str = "us-east-1";
/// The maximum prefix length. S3 allows 1,024 bytes for a whole object key.
const MAX_PREFIX_BYTES: usize = 800;

/// A prefix in a bucket: `s3://BUCKET/PREFIX?endpoint=URL&region=REGION&addressing=STYLE`. Only the
/// bucket is required.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Url {
    bucket: String,
    /// May be empty, and has no leading or trailing slash.
    prefix: String,
    /// `None` for AWS.
    endpoint: Option<String>,
    region: Option<String>,
    /// `virtual` puts the bucket's name in the host name, and `path` puts it in the path. By
    /// default, only AWS gets virtual-host addressing, because other stores need wildcard DNS for
    /// it.
    addressing: Option<String>,
}

impl S3Url {
    /// Fills in the endpoint and region if the URL does not specify them. Empty values are treated
    /// as `None`.
    ///
    /// # Errors
    /// `Invalid` if a default that is used is not valid.
    pub fn with_defaults(mut self, endpoint: Option<&str>, region: Option<&str>) -> Result<Self> {
        if self.endpoint.is_none()
            && let Some(endpoint) = endpoint
            && !endpoint.is_empty()
        {
            self.endpoint = Some(parse_endpoint(endpoint)?);
        }
        if self.region.is_none()
            && let Some(region) = region
            && !region.is_empty()
        {
            self.region = Some(parse_region(region)?);
        }

        // Check that the parts form a valid address.
        self.signer()?;
        Ok(self)
    }

    pub(super) fn region(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }

    /// Returns the full object key for `name`, including the prefix.
    pub(super) fn key(&self, name: &str) -> Result<String> {
        // An empty name would address the bucket itself, and `..` could escape the prefix.
        if !is_path(name) {
            return Err(Error::invalid(format!(
                "{name:?} is not a valid object name"
            )));
        }
        Ok(if self.prefix.is_empty() {
            name.to_owned()
        } else {
            format!("{}/{name}", self.prefix)
        })
    }

    /// Returns the bucket handle that builds and signs request URLs.
    pub(super) fn signer(&self) -> Result<Bucket> {
        let region = self.region();
        let domain_suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let aws = format!("https://s3.{region}.amazonaws.com{domain_suffix}");
        // Use a virtual host name only if the bucket name is a single DNS label, because AWS's
        // wildcard certificates cover only one label in front of the host.
        let is_label = self
            .bucket
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let style = match self.addressing.as_deref() {
            Some("virtual") => UrlStyle::VirtualHost,
            None if self.endpoint.is_none() && is_label => UrlStyle::VirtualHost,
            _ => UrlStyle::Path,
        };
        let endpoint = self
            .endpoint
            .as_ref()
            .unwrap_or(&aws)
            .parse()
            .map_err(|_| bad_endpoint())?;
        Bucket::new(endpoint, style, self.bucket.clone(), region.to_owned())
            .map_err(|_| invalid("the bucket's name and the endpoint do not form a valid address"))
    }
}

impl FromStr for S3Url {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let Some(rest) = text.trim().strip_prefix("s3://") else {
            return Err(invalid("a bucket URL must begin with s3://"));
        };
        let (path, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));

        // In `KEY:SECRET@BUCKET`, the secret may contain a slash.
        if bucket.contains(':') && path.contains('@') {
            return Err(credentials_error());
        }
        if !is_name(bucket) {
            return Err(invalid(
                "a bucket name may contain only letters, digits, dots and hyphens",
            ));
        }

        let prefix = prefix.trim_end_matches(|last: char| last == '/' || last.is_whitespace());
        let is_well_formed = prefix.is_empty() || is_path(prefix);
        if prefix.len() > MAX_PREFIX_BYTES || !is_well_formed {
            return Err(invalid(
                "the prefix is too long, or has a component that is empty or consists of dots",
            ));
        }
        // Without this check, a forgotten question mark would send the backup to AWS.
        if prefix.contains(['&', '=', '#']) {
            return Err(invalid(
                "a prefix cannot contain &, = or #, and options follow a question mark",
            ));
        }

        let mut url = Self {
            bucket: bucket.into(),
            prefix: prefix.into(),
            endpoint: None,
            region: None,
            addressing: None,
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", value)) if url.endpoint.is_none() => {
                    url.endpoint = Some(parse_endpoint(value)?);
                }
                Some(("region", value)) if url.region.is_none() => {
                    url.region = Some(parse_region(value)?)
                }
                Some(("addressing", value @ ("virtual" | "path"))) if url.addressing.is_none() => {
                    url.addressing = Some(value.to_owned());
                }
                _ => {
                    return Err(invalid(
                        "the only options are endpoint, region and addressing (virtual or path), \
                         and each may appear once",
                    ));
                }
            }
        }

        // Check that the parts form a valid address.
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
        for (name, value) in [
            ("endpoint", &self.endpoint),
            ("region", &self.region),
            ("addressing", &self.addressing),
        ] {
            if let Some(value) = value {
                write!(f, "{separator}{name}={value}")?;
                separator = '&';
            }
        }
        Ok(())
    }
}

/// Parses an endpoint URL. A bare host name implies HTTPS.
fn parse_endpoint(text: &str) -> Result<String> {
    if text.contains('@') {
        return Err(credentials_error());
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
    let endpoint = format!("{scheme}://{}", rest.trim_end_matches('/'));
    let is_plain = rest
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._:/[]".contains(&byte));
    let is_valid =
        matches!(scheme, "http" | "https") && is_plain && endpoint.parse::<http::Uri>().is_ok();
    if is_valid {
        Ok(endpoint)
    } else {
        Err(bad_endpoint())
    }
}

fn parse_region(text: &str) -> Result<String> {
    if is_name(text) {
        Ok(text.to_owned())
    } else {
        Err(invalid(
            "a region may contain only letters, digits and hyphens",
        ))
    }
}

/// Returns true if `text` is a plausible bucket name, region or error code.
pub(super) fn is_name(text: &str) -> bool {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    is_plain && text.len() <= 63 && text.starts_with(|first: char| first.is_ascii_alphanumeric())
}

fn is_path(text: &str) -> bool {
    text.split('/')
        .all(|part| !matches!(part.trim(), "" | "." | ".."))
        && !text.contains(char::is_control)
}

fn invalid(message: &str) -> Error {
    Error::invalid(message).with_hint(
        "use s3://BUCKET/PREFIX?region=REGION for AWS, or \
         s3://BUCKET/PREFIX?endpoint=https://HOST for other stores",
    )
}

fn bad_endpoint() -> Error {
    invalid("the endpoint is not an HTTP or HTTPS URL")
}

fn credentials_error() -> Error {
    Error::invalid("a bucket URL must not contain credentials")
        .with_hint("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// URLs, and where they store the object `a/1`.
    const VALID: [[&str; 2]; 10] = [
        [
            "s3://photos",
            "https://photos.s3.us-east-1.amazonaws.com/a/1",
        ],
        [
            "s3://photos/my drive/?region=eu-west-1",
            "https://photos.s3.eu-west-1.amazonaws.com/my%20drive/a/1",
        ],
        [
            "s3://a.example/p",
            "https://s3.us-east-1.amazonaws.com/a.example/p/a/1",
        ],
        [
            "s3://photos?region=cn-north-1",
            "https://photos.s3.cn-north-1.amazonaws.com.cn/a/1",
        ],
        [
            "s3://photos/p/q?endpoint=s3.example/",
            "https://s3.example/photos/p/q/a/1",
        ],
        [
            "s3://photos/?region=garage&endpoint=http://[::1]:3900",
            "http://[::1]:3900/photos/a/1",
        ],
        [
            "s3://photos?endpoint=xn--bcher-kva.example",
            "https://xn--bcher-kva.example/photos/a/1",
        ],
        [
            "s3://photos?endpoint=https://example.org/s3",
            "https://example.org/s3/photos/a/1",
        ],
        [
            "s3://photos/p?addressing=virtual&endpoint=s3.example:9000",
            "https://photos.s3.example:9000/p/a/1",
        ],
        [
            "s3://photos?addressing=path",
            "https://s3.us-east-1.amazonaws.com/photos/a/1",
        ],
    ];

    fn object_url(url: &S3Url) -> String {
        let key = url.key("a/1").expect("the name is valid");
        url.signer()
            .expect("the URL was checked")
            .object_url(&key)
            .to_string()
    }

    #[test]
    fn builds_object_urls() {
        for [text, expected] in VALID {
            assert_eq!(object_url(&text.parse().expect(text)), expected);
        }
    }

    #[test]
    fn defaults_do_not_override_the_url() {
        let url: S3Url = "s3://photos?region=own".parse().expect("the URL is valid");
        let url = url
            .with_defaults(Some("http://host:9000"), Some("other"))
            .expect("they are valid");
        assert_eq!(
            url.to_string(),
            "s3://photos?endpoint=http://host:9000&region=own"
        );
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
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
            "s3://photos?addressing=secret",
            "s3://photos?addressing=virtual&endpoint=127.0.0.1",
            "s3://photos?addressing=virtual&endpoint=[::1]",
            "s3://photos?region=a&region=secret",
        ] {
            let error = text.parse::<S3Url>().expect_err(text);
            assert!(
                !error.to_string().contains("secret") && error.hint().is_some(),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn names_cannot_escape_the_prefix() {
        let url: S3Url = "s3://photos/p".parse().expect("the URL is valid");
        assert!(
            ["", "/", "..", "a/../..", "a/"]
                .iter()
                .all(|name| url.key(name).is_err())
        );
    }

    #[test]
    fn fuzzed_urls_round_trip_through_display() {
        larder_testkit::fuzz_text(&VALID.map(|[text, _]| text), |text| {
            if let Ok(url) = text.parse::<S3Url>() {
                let reparsed: S3Url = url.to_string().parse().expect("the displayed URL is valid");
                assert_eq!(object_url(&reparsed), object_url(&url));
            }
        });
    }
}

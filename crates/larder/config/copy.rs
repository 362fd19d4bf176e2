//! Settings of the copy of a drive in an S3 bucket. Only those that were given are here: `copy::start` adds
//! what the data directory remembers.

use super::Config;
use super::copy_record::{CopyNumbers, Credentials};
use super::key_file::{key_in, read_key};
use super::options::CopyOptions;
use crate::time::duration_ns;
use larder_core::{Error, Result, SECOND_NS};
use larder_engines::s3::S3Url;
use larder_policy::parse_size;
use std::ops::RangeInclusive;

/// Bounds of `--copy-lag`, in seconds.
const LAG_S: RangeInclusive<i64> = 1..=86_400;
/// Bounds of `--copy-keep`, in seconds. A restore that has begun needs its objects for a while.
const KEEP_S: RangeInclusive<i64> = 86_400..=36_500 * 86_400;
/// Minimum of `--copy-local-size` and `--drive-size`. A few segments must fit.
const SIZE_MIN_BYTES: u64 = 16 << 20;

/// What the operator has said about the copy.
#[derive(Clone, Default)]
pub struct CopyConfig {
    /// From `--copy` or `--from`.
    pub url: Option<S3Url>,
    pub key: Option<[u8; 32]>,
    pub credentials: Option<Credentials>,
    pub numbers: CopyNumbers,
    /// True if several servers take turns with this copy, so that it may hold a drive already.
    pub is_shared: bool,
}

impl Config {
    /// Returns the settings of the copy.
    ///
    /// # Errors
    /// `Invalid`, naming the flag, or the file and the key.
    pub fn copy(&self, options: &CopyOptions) -> Result<CopyConfig> {
        let file = &self.file;
        let url = self.parsed("copy", [&options.copy, &file.copy], url)?;
        let from = self.parsed("from", [&options.from, &file.from], self::url)?;
        if url.is_some() && from.is_some() && url != from {
            let advice = "a restored drive goes on with the copy that it comes from: leave out one of them";
            return Err(Error::invalid("--from and --copy name different places").advise(advice));
        }
        let local_size = [&options.copy_local_size, &file.copy_local_size];
        let numbers = CopyNumbers {
            lag_ns: self.parsed("copy-lag", [&options.copy_lag, &file.copy_lag], parse_lag)?,
            keep_ns: self.parsed("copy-keep", [&options.copy_keep, &file.copy_keep], parse_keep)?,
            drive_bytes: self.parsed("drive-size", [&options.drive_size, &file.drive_size], size)?,
            local_bytes: self.parsed("copy-local-size", local_size, size_or_off)?,
        };
        let key = self.copy_key(options)?;
        Ok(CopyConfig { url: url.or(from), key, credentials: credentials(), numbers, is_shared: false })
    }

    /// Returns true if an empty data directory gets its drive from the copy.
    pub fn restores(&self, options: &CopyOptions) -> bool {
        options.from.is_some() || self.file.from.is_some()
    }

    /// Parses the text of a flag, or else that of the file.
    fn parsed<T>(
        &self,
        key: &str,
        [flag, in_file]: [&Option<String>; 2],
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<Option<T>> {
        let parsed = flag.as_ref().or(in_file.as_ref()).map(|text| parse(text)).transpose();
        parsed.map_err(|error| error.about(self.origin(flag.is_some(), key)))
    }

    fn copy_key(&self, options: &CopyOptions) -> Result<Option<[u8; 32]>> {
        let Some(path) = options.copy_key.as_ref().or(self.file.copy_key.as_ref()) else { return Ok(None) };
        let origin = self.origin(options.copy_key.is_some(), "copy-key");
        let Some(key) = path.to_str().and_then(key_in) else { return read_key(path, &origin).map(Some) };
        if variable("LARDER_COPY_KEY").as_deref() == path.to_str() {
            return Ok(Some(key));
        }
        let advice = "other users could read it there: put it into a file, or into LARDER_COPY_KEY";
        Err(Error::invalid(format!("{origin}: expected a file, not the key itself")).advise(advice))
    }
}

/// Parses the URL of a copy. The usual variables of S3 clients say what it does not say itself.
fn url(text: &str) -> Result<S3Url> {
    let [endpoint, region] = ["AWS_ENDPOINT_URL", "AWS_REGION"].map(variable);
    text.parse::<S3Url>()?.with_defaults(endpoint.as_deref(), region.as_deref())
}

fn credentials() -> Option<Credentials> {
    Some(Credentials {
        id: variable("AWS_ACCESS_KEY_ID")?,
        secret: variable("AWS_SECRET_ACCESS_KEY")?,
        session_token: variable("AWS_SESSION_TOKEN"),
    })
}

#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn parse_lag(text: &str) -> Result<i64> {
    let within = duration_ns(text).filter(|ns| LAG_S.contains(&(ns / SECOND_NS)));
    within.ok_or_else(|| Error::invalid("expected 1s to 1d, such as 60s or 5m"))
}

fn parse_keep(text: &str) -> Result<i64> {
    let within = duration_ns(text).filter(|ns| KEEP_S.contains(&(ns / SECOND_NS)));
    within.ok_or_else(|| Error::invalid("expected at least 1d, such as 30d"))
}

fn size_or_off(text: &str) -> Result<u64> {
    if text == "off" { Ok(u64::MAX) } else { size(text) }
}

fn size(text: &str) -> Result<u64> {
    let bytes = Some(parse_size(text)?).filter(|bytes| *bytes >= SIZE_MIN_BYTES);
    bytes.ok_or_else(|| Error::invalid(format!("{text:?} is too small: expected at least 16MiB")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(file: &str, options: &CopyOptions) -> Result<CopyConfig, String> {
        let config = Config::parse(file, "/etc/larder/larder.toml".into()).expect("the syntax is valid");
        config.copy(options).map_err(|error| error.to_string())
    }

    #[test]
    fn settings_of_a_copy_have_units_and_bounds() {
        let file = "copy = \"s3://bucket/home\"\ncopy-lag = \"5m\"\ncopy-local-size = \"1GiB\"";
        let options = CopyOptions { copy_lag: Some("2s".into()), ..CopyOptions::default() };
        let numbers = copy(file, &options).expect("the settings are valid").numbers;
        let lag_ns = Some(2 * SECOND_NS);
        let local_bytes = Some(1 << 30);
        assert_eq!(numbers, CopyNumbers { lag_ns, local_bytes, ..CopyNumbers::default() });
        for (key, value) in
            [("copy", "bucket"), ("copy-lag", "60"), ("copy-keep", "1h"), ("drive-size", "1MiB")]
        {
            let error = copy(&format!("{key} = {value:?}"), &CopyOptions::default()).err().expect(key);
            assert!(error.starts_with(&format!("/etc/larder/larder.toml: key `{key}`: ")), "{error}");
        }
    }

    #[test]
    fn a_key_in_place_of_its_file_is_refused_and_not_shown() {
        let key = "ab".repeat(32);
        let options = CopyOptions { copy_key: Some(key.clone().into()), ..CopyOptions::default() };
        let error = copy("", &options).err().expect("`ps` would show it");
        assert!(error.starts_with("--copy-key: ") && !error.contains(&key), "{error}");
        let mistyped = CopyOptions { copy_key: Some(key.replacen("bab", "x", 9).into()), ..options };
        let error = copy("", &mistyped).err().expect("there is no such file");
        assert!(!error.contains("abab"), "{error}");
    }
}

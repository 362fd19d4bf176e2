//! Parses the headers of tus requests, which the parent module then handles. The upload metadata
//! can contain Larder-specific keys such as `project`, `path` and `if_version`.

use crate::uploads::check_size;
use crate::uploads::hashing::HashFunction;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use larder_api_common::{Failure, Query};
use larder_core::{NodeId, Timestamp};
use larder_services::{HOME, PartLayout, UploadSpec};

pub(super) const UPLOAD_OFFSET: &str = "upload-offset";
pub(super) const UPLOAD_LENGTH: &str = "upload-length";
pub(super) const UPLOAD_METADATA: &str = "upload-metadata";
pub(super) const UPLOAD_CONCAT: &str = "upload-concat";
const UPLOAD_CHECKSUM: &str = "upload-checksum";

/// Names of hash functions in the Upload-Checksum header.
const FUNCTIONS: [(&str, HashFunction); 3] = [
    ("sha1", HashFunction::Sha1),
    ("sha256", HashFunction::Sha256),
    ("blake3", HashFunction::Blake3),
];

/// The expected hash of a body.
pub(super) struct Checksum {
    pub(super) function: HashFunction,
    pub(super) hash: Vec<u8>,
}

/// A parsed request to create an upload.
pub(super) struct CreationRequest {
    pub(super) spec: UploadSpec,
    /// The IDs of the uploads to concatenate. Empty for an upload that receives its own data.
    pub(super) partial_ids: Vec<String>,
}

impl Checksum {
    /// Parses the `Upload-Checksum` header.
    ///
    /// # Errors
    /// 400 if the hash function is unsupported or the hash is not base64.
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Failure> {
        let Some(value) = text(headers, UPLOAD_CHECKSUM)? else {
            return Ok(None);
        };
        let parsed = value.split_once(' ').and_then(|(name, hash)| {
            let (_, function) = FUNCTIONS
                .iter()
                .find(|(known, _)| name.eq_ignore_ascii_case(known))?;
            Some(Self {
                function: *function,
                hash: STANDARD.decode(hash.trim()).ok()?,
            })
        });
        let invalid = || {
            let reason = format!(
                "expected one of {}, a space, and the hash in base64",
                hash_function_names()
            );
            Failure::invalid(UPLOAD_CHECKSUM, reason)
        };
        parsed.map(Some).ok_or_else(invalid)
    }
}

/// Returns the names of the supported hash functions, separated by commas.
pub(super) fn hash_function_names() -> String {
    FUNCTIONS.map(|(name, _)| name).join(",")
}

impl CreationRequest {
    /// Parses the headers of a creation request. The project and folder can also be given in
    /// `query`, because clients send no metadata with partial uploads.
    ///
    /// # Errors
    /// 400 if a header is malformed or the length or name is missing, and 413 if the file is too
    /// large.
    pub(super) fn from_request(headers: &HeaderMap, query: &Query<'_>) -> Result<Self, Failure> {
        let metadata = text(headers, UPLOAD_METADATA)?;
        let pairs = parse_metadata(metadata.unwrap_or_default())?;
        let field = |name: &str| {
            let found = pairs.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| value.clone())
        };

        let concat = text(headers, UPLOAD_CONCAT)?;
        let is_partial = concat == Some("partial");
        let partial_ids: Vec<String> = match concat {
            None | Some("partial") => Vec::new(),
            Some(value) => {
                let urls = value.strip_prefix("final;").ok_or_else(|| {
                    Failure::invalid(UPLOAD_CONCAT, "expected partial, or final and its parts")
                })?;
                urls.split_whitespace().map(id_from_url).collect()
            }
        };

        let size_bytes = match number(headers, UPLOAD_LENGTH)? {
            Some(bytes) => bytes,
            // The size of a concatenation is determined later, from its parts.
            None if !partial_ids.is_empty() => 0,
            None => {
                return Err(Failure::invalid(
                    UPLOAD_LENGTH,
                    "expected the size of the file",
                ));
            }
        };
        check_size(size_bytes)?;

        let path = match field("filename").filter(|name| !name.is_empty()) {
            Some(name) => {
                let folder = field("path").or(query.text("path")?).unwrap_or_default();
                // Uppy, a browser upload library, sets `relativePath` to the file's path within a
                // dropped folder, or to the text `null` for other files.
                let relative_path = field("relativePath").unwrap_or_default();
                let subfolder = relative_path
                    .rsplit_once('/')
                    .map_or("", |(subfolder, _)| subfolder);
                format!("{folder}/{subfolder}/{name}")
            }
            None if is_partial => String::new(),
            None => return Err(Failure::invalid(UPLOAD_METADATA, "expected a filename")),
        };

        let spec = UploadSpec {
            project: field("project")
                .or(query.text("project")?)
                .unwrap_or_else(|| HOME.to_owned()),
            path,
            parent: field("parent_id")
                .map(|text| parse_digits("parent_id", &text).map(NodeId))
                .transpose()?,
            size_bytes,
            layout: PartLayout::Sequential,
            hash: field("hash"),
            if_version: field("if_version")
                .map(|text| parse_digits("if_version", &text))
                .transpose()?,
            mtime: field("mtime").map(|text| parse_mtime(&text)).transpose()?,
            device: None,
            metadata: metadata.map(str::to_owned),
            is_partial,
        };
        Ok(Self { spec, partial_ids })
    }
}

/// Returns the value of a header.
///
/// # Errors
/// 400 if the header is repeated or is not ASCII.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Failure> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let is_repeated = values.next().is_some();
    match value.to_str() {
        Ok(text) if !is_repeated => Ok(Some(text)),
        _ => Err(Failure::invalid(name, "expected a single ASCII value")),
    }
}

/// Parses a header as a number.
///
/// # Errors
/// 400 if it is not a number.
pub(super) fn number(headers: &HeaderMap, name: &str) -> Result<Option<u64>, Failure> {
    text(headers, name)?
        .map(|text| parse_digits(name, text))
        .transpose()
}

fn parse_digits(name: &str, text: &str) -> Result<u64, Failure> {
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(number) if has_only_digits => Ok(number),
        _ => Err(Failure::invalid(name, "expected a number")),
    }
}

/// Returns the keys and values of the Upload-Metadata header. Values are base64, and may be
/// missing.
fn parse_metadata(metadata: &str) -> Result<Vec<(&str, String)>, Failure> {
    let mut pairs: Vec<(&str, String)> = Vec::new();
    for pair in metadata
        .split(',')
        .map(str::trim)
        .filter(|pair| !pair.is_empty())
    {
        let (key, value) = pair.split_once(' ').unwrap_or((pair, ""));
        if pairs.iter().any(|(known, _)| *known == key) {
            return Err(Failure::invalid(
                UPLOAD_METADATA,
                format_args!("{key} occurs twice"),
            ));
        }

        let value = STANDARD
            .decode(value.trim())
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        let Some(value) = value else {
            return Err(Failure::invalid(
                UPLOAD_METADATA,
                format_args!("{key} is not base64-encoded UTF-8"),
            ));
        };
        pairs.push((key, value));
    }
    Ok(pairs)
}

/// Extracts the ID from an upload's URL.
fn id_from_url(url: &str) -> String {
    url.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Parses a time in Unix seconds, with an optional fraction.
fn parse_mtime(text: &str) -> Result<Timestamp, Failure> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    // Pad or truncate the fraction to nine digits to get nanoseconds.
    let nanos = format!("{fraction:0<9.9}").parse().ok();
    let invalid = || Failure::invalid(UPLOAD_METADATA, "expected mtime in seconds since 1970");
    match (seconds.parse(), nanos) {
        (Ok(seconds), Some(nanos)) => Ok(Timestamp::new(seconds, nanos)),
        _ => Err(invalid()),
    }
}

/// Checks that parsing a tus header never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    let uri = http::Uri::from_static("/api/tus?path=a%20b");
    let Ok(value) = http::HeaderValue::from_bytes(value) else {
        return;
    };
    for name in [
        UPLOAD_METADATA,
        UPLOAD_CONCAT,
        UPLOAD_LENGTH,
        UPLOAD_CHECKSUM,
    ] {
        let mut headers = HeaderMap::new();
        headers.insert(
            UPLOAD_METADATA,
            http::HeaderValue::from_static("filename YQ=="),
        );
        headers.insert(UPLOAD_LENGTH, http::HeaderValue::from_static("5"));
        headers.insert(name, value.clone());
        drop(CreationRequest::from_request(
            &headers,
            &Query::from_uri(&uri).expect("the query is short"),
        ));
        drop(Checksum::from_headers(&headers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use larder_testkit::{fuzz, seeds};

    fn creation(
        header_pairs: &[(&'static str, &'static str)],
        query: &str,
    ) -> Result<CreationRequest, u16> {
        let mut headers = HeaderMap::new();
        for (name, value) in header_pairs {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        let uri: http::Uri = format!("/api/tus?{query}")
            .parse()
            .expect("the URL is valid");
        let query = Query::from_uri(&uri).expect("the query is short");
        CreationRequest::from_request(&headers, &query)
            .map_err(|failure| failure.into_response().status().as_u16())
    }

    #[test]
    fn metadata_names_the_file() {
        // filename "ä.txt", project "photos", mtime "1700000000.5", and a key without a value.
        let metadata = "filename w6QudHh0,project cGhvdG9z, mtime MTcwMDAwMDAwMC41,is_confidential";
        let header_pairs = [("upload-length", "5"), ("upload-metadata", metadata)];
        let CreationRequest { spec, partial_ids } =
            creation(&header_pairs, "project=other&path=2026").expect("the request is valid");
        assert_eq!(
            (spec.project.as_str(), spec.path.as_str()),
            ("photos", "2026//ä.txt")
        );
        assert_eq!(
            (spec.size_bytes, spec.mtime),
            (5, Some(Timestamp::new(1_700_000_000, 500_000_000)))
        );
        assert_eq!(
            (spec.metadata.as_deref(), partial_ids.len()),
            (Some(metadata), 0)
        );

        // relativePath "trip/a/1.jpg" and "null", as Uppy sends them.
        for (metadata, path) in [
            (
                "filename MS5qcGc=,relativePath dHJpcC9hLzEuanBn",
                "2026/trip/a/1.jpg",
            ),
            ("filename MS5qcGc=,relativePath bnVsbA==", "2026//1.jpg"),
        ] {
            let header_pairs = [("upload-length", "5"), ("upload-metadata", metadata)];
            assert_eq!(
                creation(&header_pairs, "path=2026")
                    .expect("the request is valid")
                    .spec
                    .path,
                path
            );
        }

        let part = creation(
            &[("upload-length", "5"), ("upload-concat", "partial")],
            "project=other",
        );
        let spec = part.expect("a partial upload needs no name").spec;
        assert!(spec.is_partial && spec.path.is_empty() && spec.project == "other");
        let urls = "final;/api/tus/aa https://host/api/tus/bb";
        let whole = creation(
            &[
                ("upload-concat", urls),
                ("upload-metadata", "filename w6QudHh0"),
            ],
            "",
        );
        assert_eq!(
            whole.expect("the upload is valid").partial_ids,
            ["aa", "bb"]
        );
    }

    #[test]
    fn malformed_headers_are_rejected() {
        let name = ("upload-metadata", "filename YQ==");
        let length = ("upload-length", "5");
        for (header_pairs, status) in [
            (&[name][..], 400),
            (&[length], 400),
            (&[name, ("upload-length", "-5")], 400),
            (&[name, ("upload-length", "")], 400),
            (&[name, ("upload-length", "99999999999999999999")], 400),
            (&[name, ("upload-length", "9999999999999999999")], 413),
            (&[length, ("upload-metadata", "filename !")], 400),
            (&[length, ("upload-metadata", "filename /w==")], 400),
            (
                &[length, ("upload-metadata", "filename YQ==,filename YQ==")],
                400,
            ),
            (
                &[length, ("upload-metadata", "filename YQ==,mtime YQ==")],
                400,
            ),
            (&[length, name, ("upload-concat", "whole")], 400),
        ] {
            assert_eq!(
                creation(header_pairs, "").map(|_| ()).err(),
                Some(status),
                "{header_pairs:?}"
            );
        }
    }

    #[test]
    fn fuzzed_headers_never_panic() {
        fuzz(&seeds("uploads/tus"), fuzz_check);
    }
}

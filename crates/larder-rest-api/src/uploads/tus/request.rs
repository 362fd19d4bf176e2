//! The headers of requests in the tus protocol. `tus` carries the requests out. Their metadata may have keys
//! of this server, such as `project`, `path` and `if_version`.

use crate::uploads::check_size;
use crate::uploads::sums::HashFunction;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use larder_api::{Failure, Query};
use larder_core::Timestamp;
use larder_team::{HOME, NewUpload, Pieces};

pub(super) const UPLOAD_OFFSET: &str = "upload-offset";
pub(super) const UPLOAD_LENGTH: &str = "upload-length";
pub(super) const UPLOAD_METADATA: &str = "upload-metadata";
pub(super) const UPLOAD_CONCAT: &str = "upload-concat";
const UPLOAD_CHECKSUM: &str = "upload-checksum";

/// Names of hash functions in the Upload-Checksum header.
const FUNCTIONS: [(&str, HashFunction); 3] =
    [("sha1", HashFunction::Sha1), ("sha256", HashFunction::Sha256), ("blake3", HashFunction::Blake3)];

/// The hash that a body must have.
pub(super) struct Checksum {
    pub(super) function: HashFunction,
    pub(super) hash: Vec<u8>,
}

/// An upload to create.
pub(super) struct Creation {
    pub(super) new: NewUpload,
    /// The ids of the uploads that make up the file; none for one that gets its own bytes.
    pub(super) parts: Vec<String>,
}

impl Checksum {
    /// Reads the Upload-Checksum header.
    ///
    /// # Errors
    /// 400 for another function, and for text that is not base64.
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Failure> {
        let Some(value) = text(headers, UPLOAD_CHECKSUM)? else { return Ok(None) };
        let parsed = value.split_once(' ').and_then(|(name, hash)| {
            let (_, function) = FUNCTIONS.iter().find(|(known, _)| name.eq_ignore_ascii_case(known))?;
            Some(Self { function: *function, hash: STANDARD.decode(hash.trim()).ok()? })
        });
        let wrong = || {
            let why = format!("expected one of {}, a space, and the hash in base64", function_names());
            Failure::invalid(UPLOAD_CHECKSUM, why)
        };
        parsed.map(Some).ok_or_else(wrong)
    }
}

/// Returns the names of the hash functions, with commas between them.
pub(super) fn function_names() -> String {
    FUNCTIONS.map(|(name, _)| name).join(",")
}

impl Creation {
    /// Reads the headers of a creation. `query` may name the project and the folder, too, because clients
    /// send no metadata with the parts of a file.
    ///
    /// # Errors
    /// 400 for damaged headers, and without a length or a name; 413 for a file that is too large.
    pub(super) fn from_request(headers: &HeaderMap, query: &Query<'_>) -> Result<Self, Failure> {
        let metadata = text(headers, UPLOAD_METADATA)?;
        let pairs = pairs_of(metadata.unwrap_or_default())?;
        let field = |name: &str| {
            let found = pairs.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| value.clone())
        };
        let concat = text(headers, UPLOAD_CONCAT)?;
        let is_part = concat == Some("partial");
        let parts: Vec<String> = match concat.and_then(|concat| concat.strip_prefix("final;")) {
            Some(urls) => urls.split_whitespace().map(id_of).collect(),
            None if concat.is_none() || is_part => Vec::new(),
            None => return Err(Failure::invalid(UPLOAD_CONCAT, "expected partial, or final and its parts")),
        };
        let size_bytes = match number(headers, UPLOAD_LENGTH)? {
            Some(bytes) => bytes,
            None if !parts.is_empty() => 0,
            None => return Err(Failure::invalid(UPLOAD_LENGTH, "expected the size of the file")),
        };
        check_size(size_bytes)?;
        let path = match field("filename").filter(|name| !name.is_empty()) {
            Some(name) => {
                let folder = field("path").or(query.text("path")?).unwrap_or_default();
                // Uppy sends the path of a file in a dropped folder, and the text `null` for other files.
                let dropped = field("relativePath").unwrap_or_default();
                let inner = dropped.rsplit_once('/').map_or("", |(inner, _)| inner);
                format!("{folder}/{inner}/{name}")
            }
            None if is_part => String::new(),
            None => return Err(Failure::invalid(UPLOAD_METADATA, "expected a filename")),
        };
        let new = NewUpload {
            project: field("project").or(query.text("project")?).unwrap_or_else(|| HOME.to_owned()),
            path,
            size_bytes,
            pieces: Pieces::InOrder,
            hash: field("hash"),
            if_version: field("if_version").map(|text| digits("if_version", &text)).transpose()?,
            mtime: field("mtime").map(|text| time_of(&text)).transpose()?,
            device: None,
            metadata: metadata.map(str::to_owned),
            is_part,
        };
        Ok(Self { new, parts })
    }
}

/// Returns the value of a header.
///
/// # Errors
/// 400 for several values, and for one that is not ASCII.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Failure> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let value = value.to_str().ok().filter(|_| values.next().is_none());
    value.map(Some).ok_or_else(|| Failure::invalid(name, "expected one value in ASCII"))
}

/// Returns the number in a header.
///
/// # Errors
/// 400 for anything else.
pub(super) fn number(headers: &HeaderMap, name: &str) -> Result<Option<u64>, Failure> {
    text(headers, name)?.map(|text| digits(name, text)).transpose()
}

fn digits(name: &str, text: &str) -> Result<u64, Failure> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| is_number);
    number.ok_or_else(|| Failure::invalid(name, "expected a number"))
}

/// Returns the keys and values of the Upload-Metadata header. Values are base64, and may be missing.
fn pairs_of(metadata: &str) -> Result<Vec<(&str, String)>, Failure> {
    let mut pairs: Vec<(&str, String)> = Vec::new();
    for pair in metadata.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once(' ').unwrap_or((pair, ""));
        if pairs.iter().any(|(known, _)| *known == key) {
            return Err(Failure::invalid(UPLOAD_METADATA, format_args!("{key} occurs twice")));
        }
        let value = STANDARD.decode(value.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let wrong = || Failure::invalid(UPLOAD_METADATA, format_args!("{key} is not UTF-8 in base64"));
        pairs.push((key, value.ok_or_else(wrong)?));
    }
    Ok(pairs)
}

/// Returns the id in the URL of an upload.
fn id_of(url: &str) -> String {
    url.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Returns a time that a client sends in seconds, perhaps with a fraction.
fn time_of(text: &str) -> Result<Timestamp, Failure> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    // Exactly nine digits: nanoseconds.
    let nanos = format!("{fraction:0<9.9}").parse().ok();
    let wrong = || Failure::invalid(UPLOAD_METADATA, "expected mtime as the seconds since 1970");
    let time = seconds.parse().ok().zip(nanos).map(|(seconds, nanos)| Timestamp::new(seconds, nanos));
    time.ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;
    use larder_testkit::fuzz;

    fn creation(all: &[(&'static str, &'static str)], query: &str) -> Result<Creation, u16> {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            headers.insert(*name, HeaderValue::from_static(value));
        }
        let uri: http::Uri = format!("/api/tus?{query}").parse().expect("the URL is valid");
        let query = Query::from_uri(&uri).expect("the query is short");
        Creation::from_request(&headers, &query).map_err(|failure| failure.into_response().status().as_u16())
    }

    #[test]
    fn metadata_names_the_file() {
        // filename "ä.txt", project "photos", mtime "1700000000.5", and a key without a value.
        let metadata = "filename w6QudHh0,project cGhvdG9z, mtime MTcwMDAwMDAwMC41,is_confidential";
        let all = [("upload-length", "5"), ("upload-metadata", metadata)];
        let Creation { new, parts } =
            creation(&all, "project=other&path=2026").expect("the request is valid");
        assert_eq!((new.project.as_str(), new.path.as_str()), ("photos", "2026//ä.txt"));
        assert_eq!((new.size_bytes, new.mtime), (5, Some(Timestamp::new(1_700_000_000, 500_000_000))));
        assert_eq!((new.metadata.as_deref(), parts.len()), (Some(metadata), 0));

        // relativePath "trip/a/1.jpg" and "null", as Uppy sends them.
        for (metadata, path) in [
            ("filename MS5qcGc=,relativePath dHJpcC9hLzEuanBn", "2026/trip/a/1.jpg"),
            ("filename MS5qcGc=,relativePath bnVsbA==", "2026//1.jpg"),
        ] {
            let all = [("upload-length", "5"), ("upload-metadata", metadata)];
            assert_eq!(creation(&all, "path=2026").expect("the request is valid").new.path, path);
        }

        let part = creation(&[("upload-length", "5"), ("upload-concat", "partial")], "project=other");
        let new = part.expect("a part needs no name").new;
        assert!(new.is_part && new.path.is_empty() && new.project == "other");
        let urls = "final;/api/tus/aa https://host/api/tus/bb";
        let whole = creation(&[("upload-concat", urls), ("upload-metadata", "filename w6QudHh0")], "");
        assert_eq!(whole.expect("the upload is valid").parts, ["aa", "bb"]);
    }

    #[test]
    fn damaged_headers_are_refused() {
        let name = ("upload-metadata", "filename YQ==");
        let length = ("upload-length", "5");
        for (all, status) in [
            (&[name][..], 400),
            (&[length], 400),
            (&[name, ("upload-length", "-5")], 400),
            (&[name, ("upload-length", "")], 400),
            (&[name, ("upload-length", "99999999999999999999")], 400),
            (&[name, ("upload-length", "9999999999999999999")], 413),
            (&[length, ("upload-metadata", "filename !")], 400),
            (&[length, ("upload-metadata", "filename /w==")], 400),
            (&[length, ("upload-metadata", "filename YQ==,filename YQ==")], 400),
            (&[length, ("upload-metadata", "filename YQ==,mtime YQ==")], 400),
            (&[length, name, ("upload-concat", "whole")], 400),
        ] {
            assert_eq!(creation(all, "").map(|_| ()).err(), Some(status), "{all:?}");
        }
    }

    #[test]
    fn no_header_of_an_upload_panics() {
        let uri = http::Uri::from_static("/api/tus?path=a%20b");
        let metadata = "filename w6QudHh0,project cGhvdG9z, mtime MTcwMDAwMDAwMC41,x";
        fuzz(&[metadata, "final;/api/tus/aa https://h/bb", "partial", "sha1 AA==", "5"], |value| {
            let Ok(value) = HeaderValue::from_bytes(value) else { return };
            for name in [UPLOAD_METADATA, UPLOAD_CONCAT, UPLOAD_LENGTH, UPLOAD_CHECKSUM] {
                let mut headers = HeaderMap::new();
                headers.insert(UPLOAD_METADATA, HeaderValue::from_static("filename YQ=="));
                headers.insert(UPLOAD_LENGTH, HeaderValue::from_static("5"));
                headers.insert(name, value.clone());
                drop(Creation::from_request(&headers, &Query::from_uri(&uri).expect("the query is short")));
                drop(Checksum::from_headers(&headers));
            }
        });
    }
}

//! Parses the WebDAV URLs used by Nextcloud clients. Source: the "Basic APIs" page of Nextcloud's
//! WebDAV documentation.

use crate::proxy::rewrite::split_origin;
use http::{HeaderMap, HeaderValue, Uri};
use larder_dav::HistoryTarget;
use larder_device_proto::unescape_bytes;
use larder_system::base_path::is_under;

/// The legacy path for the logged-in user's files, used by older clients.
const LEGACY_FILES_PREFIX: &str = "/remote.php/webdav";
/// The path prefix for all other resources.
const DAV_PREFIX: &str = "/remote.php/dav/";
/// The path prefix for addressing files by ID. It is used only internally by this server.
pub(crate) const BY_ID_PREFIX: &str = "/remote.php/dav/previews/";

/// The resource that a URL refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UrlTarget {
    /// Files, or the project list.
    Files(FilesRoot),
    /// A chunked upload.
    Upload(UploadUrl),
}

/// The URL prefix under which a user's projects, or their history, are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilesRoot {
    /// The path as the client wrote it, without a trailing slash.
    pub prefix: String,
    /// The user in the path; `None` if it names no user.
    user: Option<String>,
    /// The history item that the full path refers to, or `None` for a regular file path.
    pub history: Option<HistoryTarget>,
}

/// The URL of an upload, or of one of its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UploadUrl {
    /// The user in the path.
    pub user: String,
    /// The name that the client has given to the upload.
    pub name: String,
    /// The name of the part, if the URL refers to one.
    pub part: Option<String>,
}

impl FilesRoot {
    /// Returns true if these are the files of `user`.
    pub(crate) fn belongs_to(&self, user: &str) -> bool {
        self.user
            .as_deref()
            .is_none_or(|owner| owner.to_lowercase() == user.to_lowercase())
    }

    /// Returns the segments of `path` after the prefix. The first is the project name.
    pub(crate) fn names(&self, path: &str) -> Option<Vec<String>> {
        names(path.strip_prefix(&self.prefix)?)
    }

    /// Rewrites the user name in the Destination header to match its spelling in the request URL.
    /// Clients percent-encode more characters in that header, such as `@`.
    pub(crate) fn normalize_destination(&self, headers: &mut HeaderMap) {
        if let Some((_, files)) = destination(headers)
            && files.user == self.user
            && let Some(written) = headers.get("destination")
            && let Ok(text) = written.to_str()
            && let Ok(value) = HeaderValue::try_from(text.replacen(&files.prefix, &self.prefix, 1))
        {
            headers.insert("destination", value);
        }
    }
}

/// Returns the resource that `path` refers to, or `None` if it is not a Nextcloud WebDAV path.
pub(crate) fn parse_target(path: &str) -> Option<UrlTarget> {
    if is_under(path, LEGACY_FILES_PREFIX) {
        return Some(UrlTarget::Files(FilesRoot {
            prefix: LEGACY_FILES_PREFIX.to_owned(),
            user: None,
            history: None,
        }));
    }
    if let Some(id) = path.strip_prefix(BY_ID_PREFIX) {
        let history = Some(HistoryTarget::Current(id.parse().ok()?));
        return Some(UrlTarget::Files(FilesRoot {
            prefix: path.to_owned(),
            user: None,
            history,
        }));
    }

    // All other paths continue with `KIND/USER`.
    let (kind, rest) = path.strip_prefix(DAV_PREFIX)?.split_once('/')?;
    let encoded_user = rest.split('/').next().filter(|user| !user.is_empty())?;
    let user = decode(encoded_user)?;
    let below_user = &rest[encoded_user.len()..];

    let history = match kind {
        "files" => None,
        "trashbin" | "versions" => Some(history_target(kind, &names(below_user)?)?),
        "uploads" => {
            let mut names = names(below_user)?.into_iter();
            let name = names.next()?;
            let part = names.next();
            if names.next().is_some() {
                return None;
            }
            return Some(UrlTarget::Upload(UploadUrl { user, name, part }));
        }
        _ => return None,
    };
    Some(UrlTarget::Files(FilesRoot {
        prefix: path[..path.len() - below_user.len()].to_owned(),
        user: Some(user),
        history,
    }))
}

/// Returns the trash item or version that is identified by `names`, the path segments after the
/// user name.
fn history_target(kind: &str, names: &[String]) -> Option<HistoryTarget> {
    let (top, names) = names.split_first()?;
    match (kind, top.as_str(), names) {
        ("trashbin", "trash", []) => Some(HistoryTarget::Trash),
        // Each item in a deleted folder has its own ID, so only the last segment matters.
        ("trashbin", "trash", [.., id]) => Some(HistoryTarget::Deleted(id.parse().ok()?)),
        ("versions", "versions", [id]) => Some(HistoryTarget::Versions(id.parse().ok()?)),
        ("versions", "versions", [id, version_time]) => Some(HistoryTarget::Version(
            id.parse().ok()?,
            version_time.parse().ok()?,
        )),
        _ => None,
    }
}

/// Returns the path in the Destination header, which may be a full URL, and the file tree that it
/// is in.
pub(crate) fn destination(headers: &HeaderMap) -> Option<(String, FilesRoot)> {
    let text = headers.get("destination")?.to_str().ok()?.trim();
    let (_, path) = split_origin(text);
    let uri: Uri = path.parse().ok()?;
    match parse_target(uri.path())? {
        UrlTarget::Files(files) if files.history.is_none() => Some((uri.path().to_owned(), files)),
        UrlTarget::Files(_) | UrlTarget::Upload(_) => None,
    }
}

/// Splits and decodes a percent-encoded path. Repeated slashes are ignored.
fn names(path: &str) -> Option<Vec<String>> {
    path.split('/')
        .filter(|name| !name.is_empty())
        .map(decode)
        .collect()
}

fn decode(encoded: &str) -> Option<String> {
    String::from_utf8(unescape_bytes(encoded).ok()?).ok()
}

/// Checks that the prefix of a files URL is taken from the URL.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let path = &*String::from_utf8_lossy(input);
    let Some(UrlTarget::Files(files)) = parse_target(path) else {
        return;
    };
    assert!(path.starts_with(&files.prefix));
    drop(files.names(path));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parses_file_history_and_upload_urls() {
        let root = |prefix: &str, user: Option<&str>, history| {
            let user = user.map(str::to_owned);
            Some(UrlTarget::Files(FilesRoot {
                prefix: prefix.to_owned(),
                user,
                history,
            }))
        };
        let files = |prefix: &str, user: Option<&str>| root(prefix, user, None);
        let trash = |target| root("/remote.php/dav/trashbin/anna", Some("anna"), Some(target));
        let versions = |target| root("/remote.php/dav/versions/anna", Some("anna"), Some(target));
        let upload = |part: Option<&str>| {
            let part = part.map(str::to_owned);
            Some(UrlTarget::Upload(UploadUrl {
                user: "anna".to_owned(),
                name: "17".to_owned(),
                part,
            }))
        };
        for (path, expected) in [
            ("/remote.php/webdav", files("/remote.php/webdav", None)),
            (
                "/remote.php/webdav/home/x",
                files("/remote.php/webdav", None),
            ),
            ("/remote.php/webdavx", None),
            (
                "/remote.php/dav/files/anna",
                files("/remote.php/dav/files/anna", Some("anna")),
            ),
            (
                "/remote.php/dav/files/anna//home/x",
                files("/remote.php/dav/files/anna", Some("anna")),
            ),
            (
                "/remote.php/dav/files/J%C3%B6rg/",
                files("/remote.php/dav/files/J%C3%B6rg", Some("Jörg")),
            ),
            ("/remote.php/dav/files/", None),
            ("/remote.php/dav/files/%zz", None),
            ("/remote.php/dav/uploads/anna/17", upload(None)),
            (
                "/remote.php/dav/uploads/anna/17/.file",
                upload(Some(".file")),
            ),
            ("/remote.php/dav/uploads/anna/17/00001/x", None),
            ("/remote.php/dav/uploads/anna/", None),
            (
                "/remote.php/dav/trashbin/anna/trash/",
                trash(HistoryTarget::Trash),
            ),
            (
                "/remote.php/dav/trashbin/anna/trash/12/34/",
                trash(HistoryTarget::Deleted(34)),
            ),
            ("/remote.php/dav/trashbin/anna/trash/x", None),
            ("/remote.php/dav/trashbin/anna/restore/12", None),
            (
                "/remote.php/dav/versions/anna/versions/12",
                versions(HistoryTarget::Versions(12)),
            ),
            (
                "/remote.php/dav/versions/anna/versions/12/-5",
                versions(HistoryTarget::Version(12, -5)),
            ),
            ("/remote.php/dav/versions/anna/versions", None),
            ("/remote.php/dav/calendars/anna/", None),
            ("/dav/home/", None),
        ] {
            assert_eq!(parse_target(path), expected, "{path}");
        }
    }

    #[test]
    fn destination_uses_the_request_spelling_of_the_user() {
        let Some(UrlTarget::Files(files)) = parse_target("/remote.php/dav/files/a@b/home/x") else {
            panic!("no files")
        };
        let aligned = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("destination", text.parse().expect("the header is valid"));
            files.normalize_destination(&mut headers);
            headers["destination"]
                .to_str()
                .expect("the URL is ASCII")
                .to_owned()
        };
        let files_url = "http://h/remote.php/dav/files/";
        assert_eq!(
            aligned(&format!("{files_url}a%40b/home/%40")),
            format!("{files_url}a@b/home/%40")
        );
        for other in ["/remote.php/dav/files/c/home/x", "/dav/home/x"] {
            assert_eq!(aligned(other), other);
        }
    }

    #[test]
    fn destination_may_be_a_path_or_a_full_url() {
        for origin in ["", "http://h", "http%3A//h%3A4918"] {
            let url = format!("{origin}/remote.php/dav/files/anna/home/b%20c");
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static("destination"),
                url.parse().expect("the header is valid"),
            )]);
            let (path, files) = destination(&headers).expect(&url);
            assert!(files.belongs_to("anna") && !files.belongs_to("ben"));
            assert_eq!(
                files.names(&path),
                Some(vec!["home".to_owned(), "b c".to_owned()])
            );
        }
    }

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("http_headers/url"), fuzz_check);
    }
}

//! The WebDAV addresses of clients of Nextcloud. Source: Nextcloud, "Basic APIs" of WebDAV.

use crate::proxy::inner_urls::split_origin;
use http::{HeaderMap, HeaderValue, Uri};
use larder_dav::HistoryPlace;
use larder_protocol::bytes_of;

/// The files of the user who has logged in, for older clients.
const OLD_FILES: &str = "/remote.php/webdav";
/// The prefix of the addresses of all other resources.
const DAV: &str = "/remote.php/dav/";
/// The prefix of the addresses of files by their ids, which only this server uses.
pub(crate) const BY_ID: &str = "/remote.php/dav/previews/";

/// The resource that an address leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AddressTarget {
    /// To files, and to the list of projects.
    Files(FilesBelow),
    /// To an upload in pieces.
    Upload(UploadPlace),
}

/// The address below which a user finds all projects, or their history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilesBelow {
    /// The path, as the client has written it, without a slash at its end.
    pub prefix: String,
    /// The user in the path; `None` if it names no user.
    user: Option<String>,
    /// The item of the history that the whole path names; `None` for a path of files.
    pub history: Option<HistoryPlace>,
}

/// The address of an upload, or of one of its pieces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UploadPlace {
    /// The user in the path.
    pub user: String,
    /// The name that the client has given to the upload.
    pub name: String,
    /// The name of the piece, if the address is that of one.
    pub piece: Option<String>,
}

impl FilesBelow {
    /// Returns true if these are the files of `user`.
    pub(crate) fn belong_to(&self, user: &str) -> bool {
        self.user.as_deref().is_none_or(|own| own == user)
    }

    /// Returns the names in `path` below the prefix, the first of which is that of a project.
    pub(crate) fn names(&self, path: &str) -> Option<Vec<String>> {
        names(path.strip_prefix(&self.prefix)?)
    }

    /// Writes the user in the Destination header as the address of the request has it. Clients encode more
    /// characters there, such as `@`.
    pub(crate) fn align_destination(&self, headers: &mut HeaderMap) {
        let same_user = |(_, files): &(String, FilesBelow)| files.user == self.user;
        let Some((_, FilesBelow { prefix, .. })) = destination(headers).filter(same_user) else { return };
        let written = headers.get("destination").and_then(|value| value.to_str().ok());
        let aligned = written.map(|text| text.replacen(&prefix, &self.prefix, 1));
        if let Some(value) = aligned.and_then(|text| HeaderValue::try_from(text).ok()) {
            headers.insert("destination", value);
        }
    }
}

/// Returns where `path` leads, or `None` if it is not an address of such a client.
pub(crate) fn place(path: &str) -> Option<AddressTarget> {
    if path.strip_prefix(OLD_FILES).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
        return Some(AddressTarget::Files(FilesBelow {
            prefix: OLD_FILES.to_owned(),
            user: None,
            history: None,
        }));
    }
    if let Some(id) = path.strip_prefix(BY_ID) {
        let history = Some(HistoryPlace::Present(id.parse().ok()?));
        return Some(AddressTarget::Files(FilesBelow { prefix: path.to_owned(), user: None, history }));
    }
    let (kind, rest) = path.strip_prefix(DAV)?.split_once('/')?;
    let encoded = rest.split('/').next().filter(|user| !user.is_empty())?;
    let user = decoded(encoded)?;
    let below = |history| {
        let prefix = path[..path.len() - rest.len() + encoded.len()].to_owned();
        Some(AddressTarget::Files(FilesBelow { prefix, user: Some(user.clone()), history }))
    };
    match kind {
        "files" => below(None),
        "trashbin" | "versions" => below(Some(history_place(kind, &names(&rest[encoded.len()..])?)?)),
        "uploads" => {
            let mut names = names(&rest[encoded.len()..])?.into_iter();
            let name = names.next()?;
            let piece = names.next();
            names.next().is_none().then_some(AddressTarget::Upload(UploadPlace { user, name, piece }))
        }
        _ => None,
    }
}

/// Returns the item in the trash or among the versions that the `names` after the user stand for.
fn history_place(kind: &str, names: &[String]) -> Option<HistoryPlace> {
    let (top, names) = names.split_first()?;
    match (kind, top.as_str(), names) {
        ("trashbin", "trash", []) => Some(HistoryPlace::Trash),
        // Each item in a deleted folder has an id of its own.
        ("trashbin", "trash", [.., id]) => Some(HistoryPlace::Deleted(id.parse().ok()?)),
        ("versions", "versions", [id]) => Some(HistoryPlace::Versions(id.parse().ok()?)),
        ("versions", "versions", [id, second]) => {
            Some(HistoryPlace::Version(id.parse().ok()?, second.parse().ok()?))
        }
        _ => None,
    }
}

/// Returns the path in the Destination header, which may be a whole URL, and the files to which it leads.
pub(crate) fn destination(headers: &HeaderMap) -> Option<(String, FilesBelow)> {
    let text = headers.get("destination")?.to_str().ok()?.trim();
    let uri: Uri = split_origin(text).1.parse().ok()?;
    match place(uri.path())? {
        AddressTarget::Files(files) if files.history.is_none() => Some((uri.path().to_owned(), files)),
        AddressTarget::Files(_) | AddressTarget::Upload(_) => None,
    }
}

/// Returns the names in an encoded path. Further slashes have no meaning.
fn names(path: &str) -> Option<Vec<String>> {
    path.split('/').filter(|name| !name.is_empty()).map(decoded).collect()
}

fn decoded(encoded: &str) -> Option<String> {
    String::from_utf8(bytes_of(encoded).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn addresses_lead_to_files_history_and_uploads() {
        let below = |prefix: &str, user: Option<&str>, history| {
            let user = user.map(str::to_owned);
            Some(AddressTarget::Files(FilesBelow { prefix: prefix.to_owned(), user, history }))
        };
        let files = |prefix: &str, user: Option<&str>| below(prefix, user, None);
        let trash = |place| below("/remote.php/dav/trashbin/anna", Some("anna"), Some(place));
        let versions = |place| below("/remote.php/dav/versions/anna", Some("anna"), Some(place));
        let upload = |piece: Option<&str>| {
            let piece = piece.map(str::to_owned);
            Some(AddressTarget::Upload(UploadPlace { user: "anna".to_owned(), name: "17".to_owned(), piece }))
        };
        for (path, expected) in [
            ("/remote.php/webdav", files("/remote.php/webdav", None)),
            ("/remote.php/webdav/home/x", files("/remote.php/webdav", None)),
            ("/remote.php/webdavx", None),
            ("/remote.php/dav/files/anna", files("/remote.php/dav/files/anna", Some("anna"))),
            ("/remote.php/dav/files/anna//home/x", files("/remote.php/dav/files/anna", Some("anna"))),
            ("/remote.php/dav/files/J%C3%B6rg/", files("/remote.php/dav/files/J%C3%B6rg", Some("Jörg"))),
            ("/remote.php/dav/files/", None),
            ("/remote.php/dav/files/%zz", None),
            ("/remote.php/dav/uploads/anna/17", upload(None)),
            ("/remote.php/dav/uploads/anna/17/.file", upload(Some(".file"))),
            ("/remote.php/dav/uploads/anna/17/00001/x", None),
            ("/remote.php/dav/uploads/anna/", None),
            ("/remote.php/dav/trashbin/anna/trash/", trash(HistoryPlace::Trash)),
            ("/remote.php/dav/trashbin/anna/trash/12/34/", trash(HistoryPlace::Deleted(34))),
            ("/remote.php/dav/trashbin/anna/trash/x", None),
            ("/remote.php/dav/trashbin/anna/restore/12", None),
            ("/remote.php/dav/versions/anna/versions/12", versions(HistoryPlace::Versions(12))),
            ("/remote.php/dav/versions/anna/versions/12/-5", versions(HistoryPlace::Version(12, -5))),
            ("/remote.php/dav/versions/anna/versions", None),
            ("/remote.php/dav/calendars/anna/", None),
            ("/dav/home/", None),
        ] {
            assert_eq!(place(path), expected, "{path}");
        }
    }

    #[test]
    fn destinations_have_the_user_as_the_request_has() {
        let Some(AddressTarget::Files(files)) = place("/remote.php/dav/files/a@b/home/x") else {
            panic!("no files")
        };
        let aligned = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("destination", text.parse().expect("the header is valid"));
            files.align_destination(&mut headers);
            headers["destination"].to_str().expect("the URL is ASCII").to_owned()
        };
        let whole = "http://h/remote.php/dav/files/";
        assert_eq!(aligned(&format!("{whole}a%40b/home/%40")), format!("{whole}a@b/home/%40"));
        for other in ["/remote.php/dav/files/c/home/x", "/dav/home/x"] {
            assert_eq!(aligned(other), other);
        }
    }

    #[test]
    fn destinations_are_paths_or_whole_urls() {
        for origin in ["", "http://h", "http%3A//h%3A4918"] {
            let url = format!("{origin}/remote.php/dav/files/anna/home/b%20c");
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static("destination"),
                url.parse().expect("the header is valid"),
            )]);
            let (path, files) = destination(&headers).expect(&url);
            assert!(files.belong_to("anna") && !files.belong_to("ben"));
            assert_eq!(files.names(&path), Some(vec!["home".to_owned(), "b c".to_owned()]));
        }
    }

    #[test]
    fn no_address_panics() {
        let paths = [
            "/remote.php/dav/files/J%C3%B6rg/home/x",
            "/remote.php/dav/uploads/anna/17/.file",
            "/remote.php/dav/versions/anna/versions/12/-5",
            "/remote.php/webdav/home",
        ];
        fuzz_text(&paths, |path| {
            let Some(AddressTarget::Files(files)) = place(path) else { return };
            assert!(path.starts_with(&files.prefix));
            drop(files.names(path));
        });
    }
}

//! Forwards REST API requests for zip archives to the WebDAV service, as `file_content` does for
//! files.

use http::uri::PathAndQuery;
use http::{Method, Request, Uri};
use larder_api_common::is_flag_set;
use larder_core::{DrivePath, percent};
use larder_dav::RequestedArchive;
use larder_rest_api::ArchiveSelection;

/// The query parameter that requests a folder as an archive.
const ZIP: &str = "zip";

/// Rewrites a request for an archive of a folder or of selected files into a WebDAV request.
/// Returns false for any other request. `find` looks up the selected files by archive ID.
pub(crate) fn rewrite_request<B>(
    request: &mut Request<B>,
    find: impl FnOnce(&str) -> Option<ArchiveSelection>,
) -> bool {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return false;
    }
    let Some((url, archive)) = parse_archive_request(request.uri(), find) else {
        return false;
    };

    request.extensions_mut().insert(archive);
    *request.uri_mut() = url;
    true
}

/// Returns the WebDAV URL of the folder to archive, and the files to include.
fn parse_archive_request(
    uri: &Uri,
    find: impl FnOnce(&str) -> Option<ArchiveSelection>,
) -> Option<(Uri, RequestedArchive)> {
    let (project, rest) = uri.path().strip_prefix("/api/projects/")?.split_once('/')?;
    let (folder, selection) = match rest.split_once('/')? {
        ("files", folder) if is_flag_set(uri, ZIP) => {
            (folder.replace("%2F", "/").replace("%2f", "/"), None)
        }
        ("archives", id) => {
            let ArchiveSelection { folder, paths } = find(id)?;
            (encode_path(&folder), Some(paths))
        }
        _ => return None,
    };
    let url = format!("/dav/{project}/{folder}")
        .parse::<PathAndQuery>()
        .ok()?;
    Some((url.into(), RequestedArchive { selection }))
}

fn encode_path(path: &DrivePath) -> String {
    let mut out = Vec::new();
    for name in path.names() {
        percent::encode(name.as_bytes(), &mut out);
        out.push(b'/');
    }
    String::from_utf8(out).expect("encoded text is ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_archive_requests_to_webdav() {
        let path = |text| DrivePath::parse(text).expect("the path is valid");
        let selection = ArchiveSelection {
            folder: path("a b/c"),
            paths: [path("d")].into(),
        };
        let rewrite = |url: &str| {
            let find = |id: &str| (id == "12").then(|| selection.clone());
            let found = parse_archive_request(&url.parse().expect("the address is valid"), find);
            found.map(|(uri, archive)| (uri.to_string(), archive.selection.is_some()))
        };
        for (url, expected) in [
            (
                "/api/projects/p/files/a%20b%2Fc?zip",
                Some(("/dav/p/a%20b/c", false)),
            ),
            ("/api/projects/p/files/?zip", Some(("/dav/p/", false))),
            (
                "/api/projects/p/archives/12",
                Some(("/dav/p/a%20b/c/", true)),
            ),
            ("/api/projects/p/archives/13", None),
            ("/api/projects/p/files/a?meta", None),
            ("/api/projects/p/files/a?zip=false", None),
            // The REST API rejects this value.
            ("/api/projects/p/files/a?zip=x", None),
            ("/api/projects/p/entries?zip", None),
        ] {
            let expected = expected.map(|(uri, has_selection)| (uri.to_owned(), has_selection));
            assert_eq!(rewrite(url), expected, "{url}");
        }
    }
}

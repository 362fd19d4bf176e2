//! Passes requests of the REST API for zip archives to WebDAV, as `file_content` does for files.

use http::uri::PathAndQuery;
use http::{Method, Request, Uri};
use larder_api::sets_flag;
use larder_core::{DrivePath, percent};
use larder_dav::RequestedArchive;
use larder_rest::{ChosenFiles, Rest};

/// The parameter with which a client asks for a folder as an archive.
const ZIP: &str = "zip";

/// Turns a request for a folder or for chosen files into one of WebDAV. Returns false for any other request.
pub(crate) fn turn<B>(request: &mut Request<B>, rest: &Rest) -> bool {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let Some((address, archive)) = requested(request.uri(), |id| rest.archive(id)).filter(|_| is_read) else {
        return false;
    };
    request.extensions_mut().insert(archive);
    *request.uri_mut() = address;
    true
}

/// Returns the WebDAV address of the folder from which an archive is requested. `find` returns the files for
/// the id of an archive.
fn requested(uri: &Uri, find: impl FnOnce(&str) -> Option<ChosenFiles>) -> Option<(Uri, RequestedArchive)> {
    let (project, rest) = uri.path().strip_prefix("/api/projects/")?.split_once('/')?;
    let (folder, only) = match rest.split_once('/')? {
        ("files", folder) if sets_flag(uri, ZIP) => (folder.replace("%2F", "/").replace("%2f", "/"), None),
        ("archives", id) => {
            let ChosenFiles { folder, paths } = find(id)?;
            (encoded(&folder), Some(paths))
        }
        _ => return None,
    };
    let address = format!("/dav/{project}/{folder}").parse::<PathAndQuery>().ok()?;
    Some((address.into(), RequestedArchive { only }))
}

fn encoded(path: &DrivePath) -> String {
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
    fn folders_and_chosen_files_become_requests_of_webdav() {
        let path = |text| DrivePath::parse(text).expect("the path is valid");
        let chosen = ChosenFiles { folder: path("a b/c"), paths: [path("d")].into() };
        let address = |url: &str| {
            let find = |id: &str| (id == "12").then(|| chosen.clone());
            let found = requested(&url.parse().expect("the address is valid"), find);
            found.map(|(uri, archive)| (uri.to_string(), archive.only.is_some()))
        };
        for (url, expected) in [
            ("/api/projects/p/files/a%20b%2Fc?zip", Some(("/dav/p/a%20b/c", false))),
            ("/api/projects/p/files/?zip", Some(("/dav/p/", false))),
            ("/api/projects/p/archives/12", Some(("/dav/p/a%20b/c/", true))),
            ("/api/projects/p/archives/13", None),
            ("/api/projects/p/files/a?meta", None),
            ("/api/projects/p/files/a?zip=false", None),
            // The REST API refuses it.
            ("/api/projects/p/files/a?zip=x", None),
            ("/api/projects/p/entries?zip", None),
        ] {
            let expected = expected.map(|(uri, is_chosen)| (uri.to_owned(), is_chosen));
            assert_eq!(address(url), expected, "{url}");
        }
    }
}

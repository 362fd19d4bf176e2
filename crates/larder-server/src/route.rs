//! Decides which handler a request goes to. A route grants no access: each handler in `router`
//! authenticates its own callers.

use crate::auth::rooms;
use crate::nextcloud::urls::{FilesRoot, UploadUrl, UrlTarget};
use crate::nextcloud::{direct, previews, tus};
use crate::{archives, file_content, shares};
use http::{Method, Request, Uri};
use larder_rest_api::ArchiveSelection;
use larder_system::base_path::is_under;

/// The endpoint that takes credentials in its body.
const LOGIN_PATH: &str = "/api/auth/login";

/// The handler for a request.
#[derive(Debug)]
pub(crate) enum Route {
    /// WebDAV under `/dav`.
    Dav,
    /// A REST request for a file's content, a thumbnail or a zip archive. It has been rewritten to
    /// a WebDAV request.
    RestDownload,
    /// A login with a password in the request body.
    Login,
    /// A REST call for the room with this ID, whose participants need no account.
    Room(String),
    /// A REST call from a guest of a share link.
    GuestApi,
    /// Any other call of the REST API or the device protocol.
    Api,
    /// A page, a download or an upload under a share link.
    Share,
    /// WebDAV under one of Nextcloud's URLs. Previews and direct URLs have been rewritten to the
    /// URL of their file.
    NextcloudDav(FilesRoot),
    /// A step of Nextcloud's chunked upload.
    ChunkedUpload(UploadUrl),
    /// The start of an ownCloud client's tus upload, with the REST URL that creates the upload.
    TusCreation(Uri),
    /// A direct URL that is unknown or no longer valid, or a request to do more than read it.
    InvalidDirectUrl,
    /// Everything else, such as the web app, invitations and Nextcloud's OCS API.
    Page,
}

impl Route {
    /// Classifies a request. If its URL is an alias for a WebDAV URL, the request is rewritten.
    ///
    /// Two kinds of alias depend on the server's state. `find_archive` looks up the files that were
    /// selected for an archive, and `rewrite_direct_url` returns false if the URL is not valid.
    pub(crate) fn classify<B>(
        request: &mut Request<B>,
        find_archive: impl FnOnce(&str) -> Option<ArchiveSelection>,
        rewrite_direct_url: impl FnOnce(&mut Request<B>) -> bool,
    ) -> Self {
        if archives::rewrite_request(request, find_archive) {
            return Self::RestDownload;
        }
        if file_content::rewrite_request(request) {
            return Self::RestDownload;
        }

        if request.uri().path().starts_with(direct::PREFIX) {
            let is_valid = rewrite_direct_url(request);
            if !is_valid {
                return Self::InvalidDirectUrl;
            }
        }

        match previews::resolve_target(request) {
            Some(UrlTarget::Upload(upload)) => Self::ChunkedUpload(upload),
            Some(UrlTarget::Files(files)) => match tus::creation_url(request, &files) {
                Some(url) => Self::TusCreation(url),
                None => Self::NextcloudDav(files),
            },
            None => Self::from_path(request.method(), request.uri().path()),
        }
    }

    /// Classifies a request that is neither a REST download nor for Nextcloud's WebDAV.
    fn from_path(method: &Method, path: &str) -> Self {
        if path == LOGIN_PATH && method == Method::POST {
            Self::Login
        } else if let Some(room) = rooms::room_id(path) {
            Self::Room(room.to_owned())
        } else if is_under(path, shares::API_PREFIX) {
            Self::GuestApi
        } else if is_under(path, "/api") {
            Self::Api
        } else if is_under(path, "/dav") || method.as_str() == "PROPFIND" {
            // Explorer and Finder also send PROPFIND for the folders above `/dav/`.
            Self::Dav
        } else if is_under(path, shares::PREFIX) {
            Self::Share
        } else {
            Self::Page
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::DrivePath;

    /// Each row has a method, a URL, its route, and the new URL if the request is rewritten.
    const ROUTES: &str = "
        PUT      /dav/home/a                     Dav
        OPTIONS  /dav                            Dav
        PROPFIND /                               Dav
        PROPFIND /s/secret/                      Dav
        GET      /api/projects/p/files/a         RestDownload  /dav/p/a
        HEAD     /api/projects/p/files/a?zip     RestDownload  /dav/p/a
        GET      /api/projects/p/archives/known  RestDownload  /dav/p/trip/
        GET      /api/projects/p/archives/other  Api
        DELETE   /api/projects/p/archives/known  Api
        DELETE   /api/projects/p/files/a         Api
        DELETE   /api/projects/p/files/a?zip     Api
        GET      /api/projects/p/files/a?meta    Api
        GET      /api/v1/projects/p/files/a      Api
        PROPFIND /api/projects                   Api
        POST     /api/auth/login                 Login
        GET      /api/auth/login                 Api
        POST     /api/rooms/r1/join              Room
        POST     /api/rooms                      Api
        GET      /api/guest/secret/entries       GuestApi
        GET      /api/guests                     Api
        GET      /s/secret/a                     Share
        PUT      /s/secret/a                     Share
        PROPFIND /remote.php/dav/files/anna/     NextcloudDav
        POST     /remote.php/webdav/home/d       NextcloudDav
        SEARCH   /remote.php/dav                 NextcloudDav  /remote.php/webdav/
        GET      /core/preview?fileId=7          NextcloudDav  /remote.php/dav/previews/7?fileId=7
        GET      /remote.php/direct/known        NextcloudDav  /remote.php/dav/previews/7
        GET      /remote.php/direct/other        InvalidDirectUrl
        PUT      /remote.php/dav/uploads/a/17/1  ChunkedUpload
        GET      /                               Page
        GET      /status.php                     Page
        GET      /remote.php/dav/calendars/anna  Page
        GET      /david                          Page
        GET      /apiary                         Page
    ";

    /// Classifies a request on a server with one archive and one direct URL, both called `known`.
    fn classify(request: &mut Request<()>) -> Route {
        let selection = ArchiveSelection {
            folder: DrivePath::parse("trip").expect("the path is valid"),
            paths: [].into(),
        };
        Route::classify(
            request,
            |id| (id == "known").then_some(selection),
            |request| {
                let is_known = request.uri() == "/remote.php/direct/known";
                if is_known {
                    *request.uri_mut() = Uri::from_static("/remote.php/dav/previews/7");
                }
                is_known
            },
        )
    }

    #[test]
    fn requests_are_classified_by_method_and_url() {
        for row in ROUTES.trim().lines() {
            let columns: Vec<&str> = row.split_whitespace().collect();
            let (method, url, expected_route, expected_url) = match columns[..] {
                [method, url, route] => (method, url, route, url),
                [method, url, route, rewritten] => (method, url, route, rewritten),
                _ => panic!("invalid row: {row}"),
            };
            let request = Request::builder().method(method).uri(url).body(());
            let mut request = request.expect("the request is valid");

            let route = format!("{:?}", classify(&mut request));

            assert_eq!(route.split('(').next(), Some(expected_route), "{row}");
            assert_eq!(request.uri(), expected_url, "{row}");
        }
    }

    #[test]
    fn a_tus_header_turns_a_post_to_a_folder_into_an_upload() {
        let mut request = Request::post("/remote.php/webdav/home/d")
            .header("Tus-Resumable", "1.0.0")
            .body(())
            .expect("the request is valid");

        let route = classify(&mut request);

        assert!(matches!(route, Route::TusCreation(url) if url == "/api/tus?project=home&path=d"));
    }
}

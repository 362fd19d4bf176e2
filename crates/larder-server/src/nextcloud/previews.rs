//! The addresses at which clients of Nextcloud ask for previews. They become WebDAV addresses of the files,
//! which have the size in their query. Source: nextcloud/server, `core/routes.php` and
//! `apps/files/appinfo/routes.php`.

use super::address::{self, AddressTarget};
use http::uri::PathAndQuery;
use http::{Request, Uri};
use larder_protocol::bytes_of;

/// The addresses that name a file by its id, or by its path, in the query.
const CORE: [&str; 2] = ["/core/preview", "/core/preview.png"];
/// The address that has the length of both sides, and then the path.
const FILES: &str = "/apps/files/api/v1/thumbnail/";

/// Returns where a request leads, or `None` if it is not one of such a client. One for a preview gets the
/// address of its file, and a SEARCH that of all projects: its body says where to look.
pub(crate) fn place<B>(request: &mut Request<B>) -> Option<AddressTarget> {
    if let Some(file) = file_address(request.uri()) {
        *request.uri_mut() = file;
    } else if request.method() == "SEARCH" && request.uri().path().trim_end_matches('/') == "/remote.php/dav"
    {
        *request.uri_mut() = Uri::from_static("/remote.php/webdav/");
    }
    address::place(request.uri().path())
}

fn file_address(uri: &Uri) -> Option<Uri> {
    let path = uri.path().strip_prefix("/index.php").unwrap_or(uri.path());
    let query = uri.query().unwrap_or_default();
    let address = if let Some(rest) = path.strip_prefix(FILES) {
        let [width, height, file] = <[&str; 3]>::try_from(rest.splitn(3, '/').collect::<Vec<_>>()).ok()?;
        format!("/remote.php/webdav/{file}?x={width}&y={height}")
    } else if CORE.contains(&path) {
        let value = |name: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.find(|(own, _)| *own == name).map(|(_, value)| value)
        };
        match (value("fileId"), value("file")) {
            (Some(id), _) => format!("{}{id}?{query}", address::BY_ID),
            (None, Some(file)) => {
                // Its slashes are encoded, as in all values of a query.
                let names = String::from_utf8(bytes_of(file).ok()?).ok()?;
                let names: Vec<String> = names.split('/').map(larder_core::percent::encoded).collect();
                format!("/remote.php/webdav/{}?{query}", names.join("/").trim_start_matches('/'))
            }
            (None, None) => return None,
        }
    } else {
        return None;
    };
    address.parse::<PathAndQuery>().ok().map(Uri::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previews_lead_to_their_files() {
        for (asked, file) in [
            (
                "/index.php/core/preview?fileId=12&x=64&y=64&a=1",
                "/remote.php/dav/previews/12?fileId=12&x=64&y=64&a=1",
            ),
            (
                "/core/preview.png?file=%2Fhome%2Fa%20b.jpg&x=9&y=9",
                "/remote.php/webdav/home/a%20b.jpg?file=%2Fhome%2Fa%20b.jpg&x=9&y=9",
            ),
            (
                "/index.php/apps/files/api/v1/thumbnail/64/32/home/a%20b.jpg",
                "/remote.php/webdav/home/a%20b.jpg?x=64&y=32",
            ),
        ] {
            let mut request = Request::get(asked).body(()).expect("the request is valid");
            assert!(matches!(place(&mut request), Some(AddressTarget::Files(_))), "{asked}");
            assert_eq!(request.uri().to_string(), file);
        }
        for other in ["/index.php/core/preview", "/index.php/204", "/apps/files/api/v1/thumbnail/64"] {
            let mut request = Request::get(other).body(()).expect("the request is valid");
            assert!(place(&mut request).is_none(), "{other}");
            assert_eq!(request.uri(), other);
        }
    }
}

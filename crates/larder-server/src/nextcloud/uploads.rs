//! Nextcloud's chunked uploads, in which a large file is sent in parts. Clients use three dialects:
//! parts are numbered from 0, from 1 or by their offset, and the destination comes with either the
//! first or the last request. In all cases, the parts are joined in numeric order and published
//! atomically.
//!
//! Sources: Nextcloud, "Chunked file upload"; observed requests of nextcloudcmd 3.7 and rclone
//! 1.75.

use super::urls::{self, FilesRoot, UploadUrl};
use super::{auto_upload, misplaced};
use crate::connection_access::ConnectionAccess;
use crate::dav_projects::{DavHandler, DavProjects};
use axum::body::{Body, Bytes, HttpBody};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use larder_api_common::{Api, BodyError};
use larder_core::{Error, ErrorKind, Result};
use larder_dav::{AssembleUpload, XmlWriter};
use larder_rest_api::{IncomingPart, receive_part};
use larder_services::{Caller, NumberedPart, Services, UploadStatus};
use std::sync::Arc;

/// The name of the assembled file in the URL of the final request.
const ASSEMBLED_FILE: &str = ".file";
/// The header with the size of the whole file.
const TOTAL_LENGTH: &str = "oc-total-length";
/// The headers of the final request that do not describe the file.
const MOVE_ONLY_HEADERS: [&str; 5] = [
    "destination",
    "content-length",
    "transfer-encoding",
    "depth",
    "content-type",
];

/// The maximum length of an upload's URL path when its parts are listed. It is limited because
/// every entry of the listing repeats the path.
const MAX_LISTED_PATH_BYTES: usize = 1024;
/// The maximum size of a part's listing entry, excluding its URL.
const LISTING_ENTRY_BYTES: usize = 256;
/// The maximum size of one URL byte after XML escaping (`&amp;`).
const MAX_ESCAPED_BYTES: usize = 5;

/// Handles one caller's upload requests.
pub(crate) struct ChunkedUploads<'a> {
    /// Starts uploads and receives their parts.
    pub api: &'a Api,
    /// Publishes the files.
    pub dav: &'a DavProjects,
    /// Joins the parts.
    pub services: &'a Arc<Services>,
    /// The sender of the requests.
    pub caller: Caller,
    /// Closes the connection if the caller loses access.
    pub access: &'a ConnectionAccess,
    /// The path prefix under which the client reaches this server.
    pub base_path: &'a str,
}

impl ChunkedUploads<'_> {
    /// Handles a request for `url`.
    pub(crate) async fn response<B>(&self, url: UploadUrl, request: Request<B>) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let result = self.dispatch(url, request).await;
        result
            .unwrap_or_else(|error| larder_dav::error_response(error, &method, &uri).map(Body::new))
    }

    async fn dispatch<B>(&self, url: UploadUrl, request: Request<B>) -> Result<Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let UploadUrl { user, name, part } = url;
        if user.to_lowercase() != self.caller.user.to_lowercase() {
            return Err(Error::not_found("there is no such upload"));
        }
        let (mut head, body) = request.into_parts();
        if auto_upload::is_from_phone(&head.headers) {
            auto_upload::rewrite_destination(self.dav, &self.caller, &mut head.headers).await?;
        }
        if matches!(head.method.as_str(), "MKCOL" | "MOVE")
            && let Some(path) = misplaced::destination(&head.headers)
            && let Some(rejection) = misplaced::rejection(self.dav, &self.caller, &path).await
        {
            return Ok(rejection);
        }

        match (head.method.as_str(), part.as_deref()) {
            ("MKCOL", None) => self.start(name, &head.headers).await,
            ("PUT", Some(part)) => self.receive(name, part, body).await,
            ("PROPFIND", None) => self.list(name, &head.uri).await,
            ("MOVE", Some(ASSEMBLED_FILE)) => self.publish(name, head).await,
            ("DELETE", None) => self.cancel(name).await,
            ("DELETE", Some(part)) => self.delete(name, part).await,
            _ => Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
        }
    }

    async fn start(&self, name: String, headers: &HeaderMap) -> Result<Response> {
        let size_bytes = total_length(headers)?.unwrap_or_default();
        let target = urls::destination(headers);
        let project = target.and_then(|(path, files)| files.names(&path)?.into_iter().next());
        let start = move |services: &Services, caller: &Caller| match services
            .uploads()
            .find_numbered(caller, &name)
        {
            // The upload already exists, so MKCOL fails as it does for an existing folder.
            Ok(_) => Ok(StatusCode::METHOD_NOT_ALLOWED),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let started = services.uploads().start_numbered(
                    caller,
                    project.as_deref(),
                    &name,
                    size_bytes,
                );
                started.map(|_| StatusCode::CREATED)
            }
            Err(error) => Err(error),
        };
        Ok(self.api.run(&self.caller, start).await?.into_response())
    }

    async fn receive<B>(&self, name: String, part: &str, body: B) -> Result<Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let number = part_number(part)?;
        let id = self.find(name).await?.upload.id();
        let part = IncomingPart {
            upload_id: id,
            number,
            body: larder_api_common::incoming(body),
        };
        receive_part(self.api, self.caller.clone(), part).await?;
        Ok((
            StatusCode::CREATED,
            [(header::ETAG, format!("\"{number}\""))],
        )
            .into_response())
    }

    /// Lists the parts that have been received completely, so that a client can resume after them.
    async fn list(&self, name: String, uri: &Uri) -> Result<Response> {
        if uri.path().len() > MAX_LISTED_PATH_BYTES {
            let message = format!("upload URL: expected at most {MAX_LISTED_PATH_BYTES} bytes");
            return Err(Error::invalid(message));
        }

        let list_parts = move |services: &Services, caller: &Caller| {
            let status = services.uploads().find_numbered(caller, &name)?;
            services
                .uploads()
                .numbered_parts(caller, &status.upload.id())
        };
        let parts = self.api.run(&self.caller, list_parts).await?;

        let path = format!("{}{}", self.base_path, uri.path());
        let reserved_bytes = listing_bytes(MAX_ESCAPED_BYTES * path.len(), parts.len());
        let mut reservation = self.api.reserve(&self.caller, reserved_bytes).await?;
        let text = listing(&path, &parts);
        reservation.shrink(text.len());
        // Keep the memory reserved until the response has been sent, because a client that does not
        // read the response keeps it in memory.
        let text = Arc::new(reservation).attach(text);

        let media = [(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/xml; charset=utf-8"),
        )];
        Ok((StatusCode::MULTI_STATUS, media, text).into_response())
    }

    async fn cancel(&self, name: String) -> Result<Response> {
        let cancel = move |services: &Services, caller: &Caller| {
            let status = services.uploads().find_numbered(caller, &name)?;
            services.uploads().cancel(caller, &status.upload.id())
        };
        self.api.run(&self.caller, cancel).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    async fn delete(&self, name: String, part: &str) -> Result<Response> {
        let number = part_number(part)?;
        let delete = move |services: &Services, caller: &Caller| {
            let status = services.uploads().find_numbered(caller, &name)?;
            services
                .uploads()
                .remove_numbered_part(caller, &status.upload.id(), number)
        };
        self.api.run(&self.caller, delete).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// Joins the parts and publishes the file at the destination, as if it had been sent with PUT.
    async fn publish(&self, name: String, head: Parts) -> Result<Response> {
        let (path, files) = urls::destination(&head.headers)
            .filter(|(_, files)| files.belongs_to(&self.caller.user))
            .ok_or_else(|| {
                Error::invalid("Destination: expected the URL of one of this user's files")
            })?;
        let size_bytes = total_length(&head.headers)?;
        let id = self.find(name).await?.upload.id();
        let names = files.names(&path).unwrap_or_default();

        let request = Request::from_parts(to_put_request(head, &path)?, ());
        let FilesRoot { prefix, .. } = &files;
        let requested_projects = self.dav.nextcloud_projects(&request, prefix);
        let DavHandler {
            service,
            user,
            account_check,
        } = self
            .dav
            .handler(self.caller.clone(), requested_projects)
            .await?;
        self.access.depend_on(account_check.clone());
        let service = self
            .dav
            .for_nextcloud(&service, prefix)
            .with_base_path(self.base_path);

        let services = self.services.clone();
        let caller = self.caller.clone();
        let upload = id.clone();
        let content: AssembleUpload = Box::new(move |drive| {
            services
                .uploads()
                .concatenate_numbered(&caller, &upload, drive, size_bytes)
        });
        let (put_head, ()) = request.into_parts();
        let response = service
            .publish(put_head, user, account_check, content)
            .await;

        if response.status().is_success() {
            let finished = self
                .api
                .run(&self.caller, move |services, caller| {
                    services.uploads().finish_numbered(caller, &id, &names)
                })
                .await;
            if let Err(error) = finished {
                // The file has been published, and its parts will expire on their own.
                tracing::debug!(
                    %error,
                    "failed to report a finished upload or to remove its parts"
                );
            }
        }
        Ok(response.map(Body::new))
    }

    async fn find(&self, name: String) -> Result<UploadStatus> {
        self.api
            .run(&self.caller, move |services, caller| {
                services.uploads().find_numbered(caller, &name)
            })
            .await
    }
}

/// Builds the head of a PUT to `path`, keeping the preconditions, modification time and checksum
/// from the final request.
fn to_put_request(mut head: Parts, path: &str) -> Result<Parts> {
    head.method = Method::PUT;
    head.uri = path
        .parse()
        .map_err(|_| Error::invalid("Destination: expected a path"))?;
    for name in MOVE_ONLY_HEADERS {
        head.headers.remove(name);
    }

    if let Some(hash) = head.headers.remove("x-content-hash") {
        let checksum = HeaderValue::from_bytes(&[b"SHA256:", hash.as_bytes()].concat());
        let checksum = checksum.map_err(|_| Error::invalid("X-Content-Hash: expected a hash"))?;
        head.headers.entry("oc-checksum").or_insert(checksum);
    }

    let overwrite = head.headers.remove("overwrite");
    if overwrite.is_some_and(|value| value == "F") {
        head.headers
            .insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
    }
    Ok(head)
}

fn total_length(headers: &HeaderMap) -> Result<Option<u64>> {
    let Some(value) = headers.get(TOTAL_LENGTH) else {
        return Ok(None);
    };
    let length = value
        .to_str()
        .ok()
        .and_then(|length| length.trim().parse().ok());
    length
        .map(Some)
        .ok_or_else(|| Error::invalid("OC-Total-Length: expected a number"))
}

/// Parses the number at the start of a part's name. rclone names parts by their first and last
/// byte, so anything after a hyphen is ignored. Leading zeros are ignored too, because listings
/// show `00001` as `1`, and a client may replace the part under either name.
fn part_number(part: &str) -> Result<u64> {
    let digits = part.split('-').next().unwrap_or_default();
    match digits.parse() {
        // `parse` alone would accept a leading plus sign.
        Ok(number) if digits.bytes().all(|digit| digit.is_ascii_digit()) => Ok(number),
        _ => Err(Error::invalid(format!("{part}: expected a part number"))),
    }
}

/// Returns an upper bound on the size of a listing of `parts` parts whose URL path takes
/// `path_bytes`.
fn listing_bytes(path_bytes: usize, parts: usize) -> usize {
    // The upload itself is listed first.
    (parts + 1) * (LISTING_ENTRY_BYTES + path_bytes)
}

fn listing(path: &str, parts: &[NumberedPart]) -> Bytes {
    let folder = path.trim_end_matches('/');
    let mut out = XmlWriter::document(listing_bytes(path.len(), parts.len()));
    out.open_with("d:multistatus", [("d".into(), "DAV:")].into_iter());
    out.end_line();

    write_response(&mut out, &format!("{folder}/"), |out| {
        out.open("d:resourcetype");
        out.empty("d:collection");
        out.close();
    });
    for NumberedPart { number, size_bytes } in parts {
        // The number is not padded with zeros, because the Android client ignores parts whose names
        // have more than six digits, and would upload them again.
        write_response(&mut out, &format!("{folder}/{number}"), |out| {
            out.empty("d:resourcetype");
            out.element("d:getcontentlength", &size_bytes.to_string());
        });
    }

    out.close();
    out.end_line();
    out.finish()
}

/// Writes a `response` element with the given properties.
fn write_response(out: &mut XmlWriter, href: &str, properties: impl FnOnce(&mut XmlWriter)) {
    out.open("d:response");
    out.element("d:href", href);
    out.open("d:propstat");
    out.open("d:prop");
    properties(out);
    out.close();
    out.element("d:status", "HTTP/1.1 200 OK");
    out.close();
    out.close();
    out.end_line();
}

/// Checks that parsing the name of a part never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let _ = part_number(&String::from_utf8_lossy(input));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parses_part_numbers_in_every_dialect() {
        for (part, number) in [
            ("0000000000000003", 3),
            ("00001", 1),
            ("1", 1),
            ("000000010485760-000000020971519", 10_485_760),
        ] {
            assert_eq!(part_number(part).expect(part), number);
        }
        for part in ["", "+1", "x", "-5"] {
            assert!(part_number(part).is_err(), "{part}");
        }
    }

    #[test]
    fn final_move_becomes_a_put() {
        let request = Request::builder()
            .method("MOVE")
            .uri("/remote.php/dav/uploads/anna/1/.file");
        let request = request
            .header("Overwrite", "F")
            .header("X-Content-Hash", "00ff")
            .header("Depth", "0");
        let (head, ()) = request.body(()).expect("the request is valid").into_parts();
        let head =
            to_put_request(head, "/remote.php/dav/files/anna/home/a").expect("the path is valid");
        assert_eq!(
            (head.method.as_str(), head.uri.path()),
            ("PUT", "/remote.php/dav/files/anna/home/a")
        );
        assert_eq!(head.headers["oc-checksum"], "SHA256:00ff");
        assert_eq!(head.headers[header::IF_NONE_MATCH], "*");
        assert_eq!(head.headers.len(), 2);
    }

    #[test]
    fn parts_are_listed_with_short_names_and_sizes() {
        let text = listing(
            "/u/a&b/",
            &[NumberedPart {
                number: 3,
                size_bytes: 7,
            }],
        );
        let expected = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n\
            <d:multistatus xmlns:d=\"DAV:\">\n\
            <d:response><d:href>/u/a&amp;b/</d:href><d:propstat><d:prop>\
            <d:resourcetype><d:collection/></d:resourcetype>\
            </d:prop><d:status>HTTP/1.1 200 OK</d:status></d:propstat></d:response>\n\
            <d:response><d:href>/u/a&amp;b/3</d:href><d:propstat><d:prop>\
            <d:resourcetype/><d:getcontentlength>7</d:getcontentlength>\
            </d:prop><d:status>HTTP/1.1 200 OK</d:status></d:propstat></d:response>\n\
            </d:multistatus>\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn parsing_part_names_never_panics() {
        fuzz(&seeds("uploads/part"), fuzz_check);
    }
}

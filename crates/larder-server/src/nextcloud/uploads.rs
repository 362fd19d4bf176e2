//! Receives large files, which clients of Nextcloud send in pieces. There are three dialects: the pieces are
//! numbered from 0 or from 1, or by their offset, and the destination comes with the first request or with
//! the last. All are joined in the order of their numbers, and published in one step.
//!
//! Sources: Nextcloud, "Chunked file upload"; observed requests of nextcloudcmd 3.7 and rclone 1.75.

use super::address::{self, FilesBelow, UploadPlace};
use crate::connection_access::ConnectionAccess;
use crate::dav_projects::{DavAnswerer, DavProjects};
use axum::body::{Body, Bytes, HttpBody};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use larder_api::{Api, BodyError};
use larder_core::{Error, ErrorKind, Result};
use larder_dav::{JoinedContent, XmlWriter};
use larder_rest::{ArrivingPiece, receive_piece};
use larder_team::{Caller, NumberedPiece, Team, UploadStatus};
use std::sync::Arc;

/// The name of the joined file in the address of its last request.
const WHOLE: &str = ".file";
/// The size of the whole file.
const TOTAL_LENGTH: &str = "oc-total-length";
/// Headers of the last request that are not about the file.
const NOT_OF_FILE: [&str; 5] =
    ["destination", "content-length", "transfer-encoding", "depth", "content-type"];

/// The longest address of an upload whose pieces are listed. Each description of a piece repeats it.
const LISTED_PATH_MAX_BYTES: usize = 1024;
/// The most bytes that describe a piece, without its address.
const LISTED_BYTES: usize = 256;
/// The most bytes for one byte of an address in XML: `&amp;`.
const ESCAPED_MAX_BYTES: usize = 5;

/// Answers requests of one caller about uploads.
pub(crate) struct Uploads<'a> {
    /// Starts uploads, and receives their pieces.
    pub api: &'a Api,
    /// Publishes the files.
    pub dav: &'a DavProjects,
    /// Joins the pieces.
    pub team: &'a Arc<Team>,
    /// The sender of the requests.
    pub caller: Caller,
    /// Notices that the caller has lost access.
    pub access: &'a ConnectionAccess,
    /// The prefix that the client sees before the paths of this server.
    pub base: &'a str,
}

impl Uploads<'_> {
    /// Answers a request about `place`.
    pub(crate) async fn answer<B>(&self, place: UploadPlace, request: Request<B>) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let answered = self.dispatch(place, request).await;
        answered.unwrap_or_else(|error| larder_dav::refused(error, &method, &uri).map(Body::new))
    }

    async fn dispatch<B>(&self, place: UploadPlace, request: Request<B>) -> Result<Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let UploadPlace { user, name, piece } = place;
        if user != self.caller.user {
            return Err(Error::not_found("there is no such upload"));
        }
        let (head, body) = request.into_parts();
        match (head.method.as_str(), piece.as_deref()) {
            ("MKCOL", None) => self.start(name, &head.headers).await,
            ("PUT", Some(piece)) => self.receive(name, piece, body).await,
            ("PROPFIND", None) => self.list(name, &head.uri).await,
            ("MOVE", Some(WHOLE)) => self.publish(name, head).await,
            ("DELETE", None) => self.cancel(name).await,
            ("DELETE", Some(piece)) => self.forget(name, piece).await,
            _ => Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
        }
    }

    async fn start(&self, name: String, headers: &HeaderMap) -> Result<Response> {
        let size_bytes = total_length(headers)?.unwrap_or_default();
        let target = address::destination(headers);
        let project = target.and_then(|(path, files)| files.names(&path)?.into_iter().next());
        let start = move |team: &Team, by: &Caller| match team.uploads().numbered(by, &name) {
            Ok(_) => Ok(StatusCode::METHOD_NOT_ALLOWED),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let started = team.uploads().start_numbered(by, project.as_deref(), &name, size_bytes);
                started.map(|_| StatusCode::CREATED)
            }
            Err(error) => Err(error),
        };
        Ok(self.api.run(&self.caller, start).await?.into_response())
    }

    async fn receive<B>(&self, name: String, piece: &str, body: B) -> Result<Response>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let number = number_of(piece)?;
        let id = self.find(name).await?.upload.id();
        let piece = ArrivingPiece { upload: id, number, body: larder_api::incoming(body) };
        receive_piece(self.api, self.caller.clone(), piece).await?;
        Ok((StatusCode::CREATED, [(header::ETAG, format!("\"{number}\""))]).into_response())
    }

    /// Lists the pieces that have arrived as a whole, so that a client goes on after them.
    async fn list(&self, name: String, uri: &Uri) -> Result<Response> {
        if uri.path().len() > LISTED_PATH_MAX_BYTES {
            let what = format!("the address of the upload: expected at most {LISTED_PATH_MAX_BYTES} bytes");
            return Err(Error::invalid(what));
        }
        let pieces = move |team: &Team, by: &Caller| {
            let status = team.uploads().numbered(by, &name)?;
            team.uploads().numbered_pieces(by, &status.upload.id())
        };
        let pieces = self.api.run(&self.caller, pieces).await?;
        let path = format!("{}{}", self.base, uri.path());
        let room_bytes = listing_bytes(ESCAPED_MAX_BYTES * path.len(), pieces.len());
        let mut room = self.api.room(&self.caller, room_bytes).await?;
        let text = listing(&path, &pieces);
        room.shrink(text.len());
        // A client that does not read the answer keeps it in memory.
        let text = Arc::new(room).hold(text);
        let media = [(header::CONTENT_TYPE, HeaderValue::from_static("application/xml; charset=utf-8"))];
        Ok((StatusCode::MULTI_STATUS, media, text).into_response())
    }

    async fn cancel(&self, name: String) -> Result<Response> {
        let cancel = move |team: &Team, by: &Caller| {
            let status = team.uploads().numbered(by, &name)?;
            team.uploads().cancel(by, &status.upload.id())
        };
        self.api.run(&self.caller, cancel).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    async fn forget(&self, name: String, piece: &str) -> Result<Response> {
        let number = number_of(piece)?;
        let forget = move |team: &Team, by: &Caller| {
            let status = team.uploads().numbered(by, &name)?;
            team.uploads().forget_numbered(by, &status.upload.id(), number)
        };
        self.api.run(&self.caller, forget).await?;
        Ok(StatusCode::NO_CONTENT.into_response())
    }

    /// Joins the pieces, and publishes the file at the destination as if it came with a PUT.
    async fn publish(&self, name: String, head: Parts) -> Result<Response> {
        let (path, files) = address::destination(&head.headers)
            .filter(|(_, files)| files.belong_to(&self.caller.user))
            .ok_or_else(|| Error::invalid("Destination: expected the address of a file of this user"))?;
        let size_bytes = total_length(&head.headers)?;
        let id = self.find(name).await?.upload.id();
        let names = files.names(&path).unwrap_or_default();
        let request = Request::from_parts(put_head(head, &path)?, ());
        let FilesBelow { prefix, .. } = &files;
        let named = self.dav.named_below(&request, prefix);
        let DavAnswerer { service, user, account_check } =
            self.dav.answerer(self.caller.clone(), named).await?;
        self.access.depend_on(account_check.clone());
        let service = self.dav.for_nextcloud(&service, prefix).behind(self.base);
        let team = self.team.clone();
        let by = self.caller.clone();
        let upload = id.clone();
        let content: JoinedContent =
            Box::new(move |drive| team.uploads().join_numbered(&by, &upload, drive, size_bytes));
        let response = service.publish(request.into_parts().0, user, account_check, content).await;
        if response.status().is_success() {
            let ended = self
                .api
                .run(&self.caller, move |team, by| team.uploads().end_numbered(by, &id, &names))
                .await;
            if let Err(error) = ended {
                // The file is published, and its pieces end by themselves later.
                tracing::debug!(%error, "end of an upload not reported, or its pieces not removed");
            }
        }
        Ok(response.map(Body::new))
    }

    async fn find(&self, name: String) -> Result<UploadStatus> {
        self.api.run(&self.caller, move |team, by| team.uploads().numbered(by, &name)).await
    }
}

/// Returns the head of a PUT to `path` with the conditions, the time and the checksum of the last request.
fn put_head(mut head: Parts, path: &str) -> Result<Parts> {
    head.method = Method::PUT;
    head.uri = path.parse().map_err(|_| Error::invalid("Destination: expected a path"))?;
    NOT_OF_FILE.iter().for_each(|name| drop(head.headers.remove(*name)));
    if let Some(hash) = head.headers.remove("x-content-hash") {
        let checksum = HeaderValue::from_bytes(&[b"SHA256:", hash.as_bytes()].concat());
        let checksum = checksum.map_err(|_| Error::invalid("X-Content-Hash: expected a hash"))?;
        head.headers.entry("oc-checksum").or_insert(checksum);
    }
    if head.headers.remove("overwrite").is_some_and(|value| value == "F") {
        head.headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
    }
    Ok(head)
}

fn total_length(headers: &HeaderMap) -> Result<Option<u64>> {
    let Some(value) = headers.get(TOTAL_LENGTH) else { return Ok(None) };
    let length = value.to_str().ok().and_then(|length| length.trim().parse().ok());
    length.map(Some).ok_or_else(|| Error::invalid("OC-Total-Length: expected a number"))
}

/// Returns the number of a piece, which is all that counts of its name: a listing has `1` for `00001`, and a
/// client may replace the piece by either name. rclone calls pieces by their first and last byte.
fn number_of(piece: &str) -> Result<u64> {
    let digits = piece.split('-').next().unwrap_or_default();
    let number = digits.parse().ok().filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()));
    number.ok_or_else(|| Error::invalid(format!("{piece}: expected the number of a piece")))
}

/// Returns the most bytes of a list of `pieces` pieces if their address takes `path_bytes` in it.
fn listing_bytes(path_bytes: usize, pieces: usize) -> usize {
    // The upload itself is listed first.
    (pieces + 1) * (LISTED_BYTES + path_bytes)
}

fn listing(path: &str, pieces: &[NumberedPiece]) -> Bytes {
    let folder = path.trim_end_matches('/');
    let mut out = XmlWriter::document(listing_bytes(path.len(), pieces.len()));
    out.open_with("d:multistatus", [("d".into(), "DAV:")].into_iter());
    out.end_line();
    write_response(&mut out, &format!("{folder}/"), |out| {
        out.open("d:resourcetype");
        out.empty("d:collection");
        out.close();
    });
    for NumberedPiece { number, size_bytes } in pieces {
        // Android clients ignore pieces with names of more than six digits, and would upload them again.
        write_response(&mut out, &format!("{folder}/{number}"), |out| {
            out.empty("d:resourcetype");
            out.element("d:getcontentlength", &size_bytes.to_string());
        });
    }
    out.close();
    out.end_line();
    out.finish()
}

/// Writes the description of a resource with these properties.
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

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn each_dialect_has_numbered_pieces() {
        for (piece, number) in
            [("0000000000000003", 3), ("00001", 1), ("1", 1), ("000000010485760-000000020971519", 10_485_760)]
        {
            assert_eq!(number_of(piece).expect(piece), number);
        }
        for piece in ["", "+1", "x", "-5"] {
            assert!(number_of(piece).is_err(), "{piece}");
        }
    }

    #[test]
    fn the_last_request_becomes_a_put() {
        let request = Request::builder().method("MOVE").uri("/remote.php/dav/uploads/anna/1/.file");
        let request = request.header("Overwrite", "F").header("X-Content-Hash", "00ff").header("Depth", "0");
        let (head, ()) = request.body(()).expect("the request is valid").into_parts();
        let head = put_head(head, "/remote.php/dav/files/anna/home/a").expect("the path is valid");
        assert_eq!((head.method.as_str(), head.uri.path()), ("PUT", "/remote.php/dav/files/anna/home/a"));
        assert_eq!(head.headers["oc-checksum"], "SHA256:00ff");
        assert_eq!(head.headers[header::IF_NONE_MATCH], "*");
        assert_eq!(head.headers.len(), 2);
    }

    #[test]
    fn pieces_are_listed_with_short_names_and_sizes() {
        let text = listing("/u/a&b/", &[NumberedPiece { number: 3, size_bytes: 7 }]);
        let expected = "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<d:multistatus xmlns:d=\"DAV:\">\n\
            <d:response><d:href>/u/a&amp;b/</d:href><d:propstat><d:prop><d:resourcetype><d:collection/>\
            </d:resourcetype></d:prop><d:status>HTTP/1.1 200 OK</d:status></d:propstat></d:response>\n\
            <d:response><d:href>/u/a&amp;b/3</d:href><d:propstat><d:prop><d:resourcetype/>\
            <d:getcontentlength>7</d:getcontentlength></d:prop><d:status>HTTP/1.1 200 OK</d:status>\
            </d:propstat></d:response>\n</d:multistatus>\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn no_name_of_a_piece_panics() {
        fuzz_text(&["0000000000000003", "000000010485760-000000020971519"], number_of);
    }
}

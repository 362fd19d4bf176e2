//! A folder that takes files and shows none: browsers send them with a form, programs by PUT.

use super::form::Form;
use crate::html::page;
use crate::request_body::RequestBody;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{Method, Request, StatusCode, header};
use larder_core::{Error, Name, Result};
use larder_dav::{DropFolder, FilePublisher, ShareService, SharedNode};
use larder_pages::escaped;

/// The methods that the address of such a folder takes.
const ALLOWED: &str = "GET, HEAD, POST, PUT";
/// The field of the query with the number of files that were added.
const ADDED: &str = "added=";

/// Answers a request about a link that takes files, which `publisher` adds to the folder.
///
/// # Errors
/// `NotFound` for everything in the folder.
pub(crate) async fn answer(
    service: &ShareService,
    request: Request<RequestBody>,
    shared: SharedNode,
    publisher: FilePublisher,
) -> Result<Response> {
    let (head, body) = request.into_parts();
    let is_top = head.uri.path().trim_end_matches('/').split('/').count() == 3;
    let is_file = match head.method {
        Method::GET | Method::HEAD if is_top => {
            let added = head.uri.query().and_then(|query| query.strip_prefix(ADDED)?.parse().ok());
            return Ok(shown(&shared.name, added));
        }
        Method::POST if is_top => false,
        Method::PUT => true,
        Method::GET | Method::HEAD | Method::POST => return Err(Error::not_found("nothing is there")),
        _ => return Ok((StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, ALLOWED)]).into_response()),
    };
    // Stored as they are, such bodies would not be the file that the client means.
    if [header::CONTENT_RANGE, header::CONTENT_ENCODING].iter().any(|name| head.headers.contains_key(name)) {
        return Ok((StatusCode::BAD_REQUEST, "expected a whole file without an encoding\n").into_response());
    }
    let media = head.headers.get(header::CONTENT_TYPE).and_then(|media| media.to_str().ok());
    let media = media.unwrap_or_default().to_owned();
    let folder = match service.drop_folder(head, shared, publisher).await {
        Ok(folder) => folder,
        Err(refusal) => return Ok((*refusal).map(Body::new)),
    };
    if !is_file {
        return Ok(receive_form(&folder, &media, body).await);
    }
    let Some(name) = folder.name().cloned() else {
        return Ok(
            (StatusCode::BAD_REQUEST, "end the link with / or with the name of the file\n").into_response()
        );
    };
    Ok(match folder.add(name, body).await {
        Ok(name) => (StatusCode::CREATED, format!("{name}\n")).into_response(),
        Err(refusal) => (*refusal).map(Body::new),
    })
}

/// Answers a request about a link that has got all files that it takes.
pub(crate) fn full() -> Response {
    let content = "<h1>This link takes no more files</h1>\n\
                   <p>It has got as many as it may. Ask for a new one where you got it.</p>\n";
    page(StatusCode::FORBIDDEN, content)
}

/// Stores the files of a form one after the other, and shows the page again.
async fn receive_form(folder: &DropFolder, media: &str, body: RequestBody) -> Response {
    let damaged = |error: Error| (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response();
    let form = match Form::new(media, body) {
        Ok(form) => form,
        Err(error) => return damaged(error),
    };
    let mut added = 0;
    loop {
        let name = match form.next_file().await {
            Ok(Some(name)) => name,
            Ok(None) => break,
            Err(error) => return damaged(error),
        };
        if name.is_empty() {
            continue;
        }
        if let Err(refusal) = folder.add(stored_name(&name), form.content()).await {
            return (*refusal).map(Body::new);
        }
        added += 1;
    }
    (StatusCode::SEE_OTHER, [(header::LOCATION, format!("?{ADDED}{added}"))]).into_response()
}

/// Returns the name under which a file is stored. Some browsers send the path of the file on their machine.
fn stored_name(sent: &str) -> Name {
    let name = Name::shortened(sent.rsplit(['/', '\\']).next().unwrap_or_default());
    name.unwrap_or_else(|_| Name::new("file").expect("`file` is a valid name"))
}

fn shown(name: &Name, added: Option<u32>) -> Response {
    let name = escaped(&larder_core::name_text::visible(&name.to_string_lossy()));
    let note = added.map(|added| format!("<p role=\"status\">Files that were added: {added}</p>\n"));
    let note = note.unwrap_or_default();
    let content = format!(
        "<h1>Add files to {name}</h1>\n{note}\
         <p>Only the people who gave you this link see what you add.</p>\n\
         <form method=\"post\" enctype=\"multipart/form-data\">\n\
         <label>Files <input name=\"file\" type=\"file\" multiple required></label>\n\
         <button>Send</button>\n</form>\n"
    );
    page(StatusCode::OK, &content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_names_lead_to_no_other_folder() {
        let long = format!("{}.pdf", "ü".repeat(200));
        let cut = format!("{}.pdf", "ü".repeat(125));
        for (sent, stored) in [
            (long.as_str(), cut.as_str()),
            ("a.txt", "a.txt"),
            ("C:\\fakepath\\a.txt", "a.txt"),
            ("../../etc/passwd", "passwd"),
            ("..", "file"),
            ("a/", "file"),
        ] {
            assert_eq!(stored_name(sent).as_bytes(), stored.as_bytes(), "{sent}");
        }
    }
}

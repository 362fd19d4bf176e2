//! Upload-only folders, which accept files without showing any. Browsers upload through a form, and
//! applications with PUT.

use super::multipart::MultipartForm;
use crate::html::page;
use crate::request_body::RequestBody;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{Method, Request, StatusCode, header};
use larder_core::{Error, Name, Result};
use larder_dav::{DropFolder, FilePublisher, ShareService, SharedNode, UploadMeter};
use larder_http::pages::escape_html;
use larder_services::ShareKind;

/// The methods allowed on an upload link.
const ALLOWED_METHODS: &str = "GET, HEAD, POST, PUT";
/// The start of the query that reports how many files were added. `plain` selects this page rather
/// than the web app.
const ADDED_PARAM: &str = "plain&added=";

/// Handles a request for a link that accepts uploads. `publisher` adds the files to the folder, and
/// `meter` counts their bytes as they arrive.
///
/// # Errors
/// `NotFound` for any attempt to read the folder's contents.
pub(crate) async fn response(
    service: &ShareService,
    request: Request<RequestBody>,
    shared: SharedNode,
    (kind, shows_uploads): (ShareKind, bool),
    publisher: FilePublisher,
    meter: UploadMeter,
) -> Result<Response> {
    let (head, body) = request.into_parts();
    let is_link_root = super::is_link_root(head.uri.path());
    let is_put = match head.method {
        Method::GET | Method::HEAD if is_link_root => {
            let added = head
                .uri
                .query()
                .and_then(|query| query.strip_prefix(ADDED_PARAM)?.parse().ok());
            return Ok(render(&shared.name, shows_uploads, added));
        }
        Method::POST if is_link_root => false,
        Method::PUT => true,
        Method::GET | Method::HEAD | Method::POST => return Err(Error::not_found("not found")),
        _ => {
            let allow = [(header::ALLOW, ALLOWED_METHODS)];
            return Ok((StatusCode::METHOD_NOT_ALLOWED, allow).into_response());
        }
    };

    // Reject partial and encoded bodies, because storing them as they are would not produce the
    // file that the client intends.
    if head.headers.contains_key(header::CONTENT_RANGE)
        || head.headers.contains_key(header::CONTENT_ENCODING)
    {
        let message = "expected a complete file without a content encoding\n";
        return Ok((StatusCode::BAD_REQUEST, message).into_response());
    }

    let content_type = head
        .headers
        .get(header::CONTENT_TYPE)
        .and_then(|content_type| content_type.to_str().ok());
    let content_type = content_type.unwrap_or_default().to_owned();
    let folder = match service.drop_folder(head, shared, publisher, meter).await {
        Ok(folder) => folder,
        Err(rejection) => return Ok((*rejection).map(Body::new)),
    };
    if !is_put {
        return Ok(receive_form(&folder, &content_type, body).await);
    }

    let Some(name) = folder.name().cloned() else {
        let message = "the URL must end with / or with the file name\n";
        return Ok((StatusCode::BAD_REQUEST, message).into_response());
    };
    Ok(match folder.add(name, body).await {
        Ok(name) if kind.allows_read() => {
            (StatusCode::CREATED, format!("{name}\n")).into_response()
        }
        // The stored name would reveal whether the folder already had a file with the sent name.
        Ok(_) => StatusCode::CREATED.into_response(),
        Err(rejection) => (*rejection).map(Body::new),
    })
}

/// Returns the response for a link that has reached its upload limit.
pub(crate) fn limit_reached_page() -> Response {
    let content = "<h1>This link accepts no more files</h1>\n<p>It has reached its upload limit. \
         Ask the sender for a new link.</p>\n";
    page(StatusCode::FORBIDDEN, content)
}

/// Stores the files in a form one by one, then redirects back to the page.
async fn receive_form(folder: &DropFolder, content_type: &str, body: RequestBody) -> Response {
    let bad_request =
        |error: Error| (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response();
    let form = match MultipartForm::new(content_type, body) {
        Ok(form) => form,
        Err(error) => return bad_request(error),
    };

    let mut added = 0;
    loop {
        let name = match form.next_file().await {
            Ok(Some(name)) => name,
            Ok(None) => break,
            Err(error) => return bad_request(error),
        };
        if name.is_empty() {
            continue;
        }
        if let Err(rejection) = folder.add(stored_name(&name), form.content()).await {
            return rejected_form_page(rejection.status(), &name, added);
        }
        added += 1;
    }

    let location = format!("?{ADDED_PARAM}{added}");
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

/// Returns the page for a form in which the file `name` was rejected, after `added` files had been
/// stored.
fn rejected_form_page(status: StatusCode, name: &str, added: u32) -> Response {
    let name = escape_html(&larder_core::name_text::sanitize_for_display(name));
    let reason = match status {
        StatusCode::INSUFFICIENT_STORAGE => "There is not enough space.",
        StatusCode::PAYLOAD_TOO_LARGE | StatusCode::FORBIDDEN => {
            "The link's upload limit does not allow it."
        }
        _ => "Try again later.",
    };
    let content = format!(
        "<h1>Not all files arrived</h1>\n<p>Files added: {added}</p>\n\
         <p role=\"alert\">{name} and any files after it were not added. {reason}</p>\n\
         <p><a href=\"?plain\">Back</a></p>\n"
    );
    page(status, &content)
}

/// Returns the name under which a file is stored. Some browsers send the path of the file on their
/// machine.
fn stored_name(client_name: &str) -> Name {
    let name = Name::truncated(client_name.rsplit(['/', '\\']).next().unwrap_or_default());
    name.unwrap_or_else(|_| Name::new("file").expect("`file` is a valid name"))
}

fn render(name: &Name, shows_uploads: bool, added: Option<u32>) -> Response {
    let name = escape_html(&larder_core::name_text::sanitize_for_display(
        &name.to_string_lossy(),
    ));
    let note = added.map(|added| format!("<p role=\"status\">Files added: {added}</p>\n"));
    let note = note.unwrap_or_default();
    let privacy = if shows_uploads {
        "Another link shows this folder, so other people can see what you add."
    } else {
        "Other people with this link cannot see what you add."
    };
    let content = format!(
        "<h1>Add files to {name}</h1>\n{note}\
         <p>{privacy}</p>\n\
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
    fn uploaded_names_cannot_escape_the_folder() {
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

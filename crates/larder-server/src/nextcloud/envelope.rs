//! The form of answers to clients of Nextcloud: JSON or XML with a status of its own. Source: Nextcloud, "OCS
//! APIs overview".

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode, Uri, header};
use larder_core::{Error, ErrorKind};
use larder_dav::XmlWriter;
use serde_json::Value;

/// The prefix of the addresses of the newer version. In the older one, success has another number.
const SECOND_VERSION: &str = "/ocs/v2.php";
/// The usual length of an answer in XML, in bytes.
const ANSWER_BYTES: usize = 1024;

/// Returns a value as JSON, without an envelope.
pub(crate) fn json(status: StatusCode, value: &Value) -> Response {
    let media = (header::CONTENT_TYPE, "application/json; charset=utf-8");
    (status, [media, (header::CACHE_CONTROL, "no-store")], value.to_string()).into_response()
}

/// Returns the answer to a request for `path` that failed for a reason that may pass.
pub(crate) fn unavailable(path: &str, error: &Error) -> Response {
    tracing::warn!(path, %error, "request of a client failed");
    (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "5")], "the server is busy\n").into_response()
}

/// Returns the address of a request, with the format that its headers ask for.
pub(crate) fn with_format(uri: &Uri, headers: &HeaderMap) -> Uri {
    let is_json =
        headers.get(header::ACCEPT).is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
    let asking = || format!("{}?format=json&{}", uri.path(), uri.query().unwrap_or_default()).parse().ok();
    is_json.then(asking).flatten().unwrap_or_else(|| uri.clone())
}

/// Returns an answer with `data`, in the form that the address asks for.
pub(crate) fn answer(uri: &Uri, status: StatusCode, data: Value) -> Response {
    with_message(uri, status, status.canonical_reason().unwrap_or_default(), data)
}

/// Returns the answer to a call that failed. Clients show its message.
pub(crate) fn failure(uri: &Uri, error: &Error) -> Response {
    let status = match error.kind() {
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::NotFound | ErrorKind::NotADirectory => StatusCode::NOT_FOUND,
        ErrorKind::Invalid | ErrorKind::NameTooLong => StatusCode::BAD_REQUEST,
        _ => return unavailable(uri.path(), error),
    };
    with_message(uri, status, error.what(), Value::Array(Vec::new()))
}

fn with_message(uri: &Uri, status: StatusCode, message: &str, data: Value) -> Response {
    let is_second = uri.path().starts_with(SECOND_VERSION);
    let code = match status {
        StatusCode::OK if is_second => 200,
        StatusCode::OK => 100,
        StatusCode::UNAUTHORIZED => 997,
        StatusCode::NOT_FOUND if !is_second => 998,
        other => other.as_u16(),
    };
    let word = if status == StatusCode::OK { "ok" } else { "failure" };
    let meta = serde_json::json!({ "status": word, "statuscode": code, "message": message });
    let body = serde_json::json!({ "ocs": { "meta": meta, "data": data } });
    if uri.query().unwrap_or_default().split('&').any(|pair| pair == "format=json") {
        return json(status, &body);
    }
    let mut out = XmlWriter::document_without_encoding(ANSWER_BYTES);
    write(&body, &mut out);
    (status, [(header::CONTENT_TYPE, "application/xml; charset=utf-8")], out.finish()).into_response()
}

/// Writes a value as XML. The keys in it are names of elements.
fn write(value: &Value, out: &mut XmlWriter) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| write_element(name, value, out)),
        Value::Array(values) => values.iter().for_each(|value| write_element("element", value, out)),
        Value::Bool(value) => out.text(if *value { "1" } else { "" }),
        Value::String(text) => out.text(text),
        Value::Number(number) => out.text(&number.to_string()),
        Value::Null => {}
    }
}

fn write_element(name: &str, value: &Value, out: &mut XmlWriter) {
    out.open_foreign(name, std::iter::empty());
    write(value, out);
    out.close();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_become_xml() {
        let mut out = XmlWriter::document_without_encoding(0);
        write(&serde_json::json!({ "a": [1, "<\u{1}"], "b": true, "c": {}, "d": null }), &mut out);
        let expected = "<?xml version=\"1.0\"?>\n<a><element>1</element><element>&lt;\u{fffd}</element></a>\
                        <b>1</b><c></c><d></d>";
        assert_eq!(out.finish(), expected);
    }

    #[test]
    fn each_version_has_its_own_number_for_success() {
        for (path, code) in [("/ocs/v1.php/cloud/user", 100), ("/ocs/v2.php/cloud/user", 200)] {
            let uri: Uri = format!("{path}?format=json").parse().expect("the URL is valid");
            let body = answer(&uri, StatusCode::OK, Value::Null).into_body();
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
            let text = runtime.block_on(axum::body::to_bytes(body, 1000)).expect("the whole body arrives");
            let answer: Value = serde_json::from_slice(&text).expect("the content is valid JSON");
            assert_eq!(answer["ocs"]["meta"]["statuscode"], code);
        }
    }
}

//! The envelope around responses of the OCS (Open Collaboration Services) API, which Nextcloud
//! clients use: JSON or XML that carries its own status code. Source: Nextcloud, "OCS APIs
//! overview".

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode, Uri, header};
use larder_core::{Error, ErrorKind};
use larder_dav::XmlWriter;
use serde_json::Value;

/// The path prefix of OCS version 2. Version 1 uses a different status code for success.
const V2_PREFIX: &str = "/ocs/v2.php";
/// The typical size of an XML response, in bytes.
const RESPONSE_BYTES: usize = 1024;

/// Returns a value as JSON, without an envelope.
pub(crate) fn json(status: StatusCode, value: &Value) -> Response {
    let media = (header::CONTENT_TYPE, "application/json; charset=utf-8");
    (
        status,
        [media, (header::CACHE_CONTROL, "no-store")],
        value.to_string(),
    )
        .into_response()
}

/// Returns the response for a request to `path` that failed with a possibly transient error.
pub(crate) fn unavailable(path: &str, error: &Error) -> Response {
    tracing::warn!(path, %error, "client request failed");
    (
        StatusCode::SERVICE_UNAVAILABLE,
        [(header::RETRY_AFTER, "5")],
        "the server is busy\n",
    )
        .into_response()
}

/// Returns the request URL, with `format=json` added to the query if the Accept header asks for
/// JSON.
pub(crate) fn with_format(uri: &Uri, headers: &HeaderMap) -> Uri {
    let is_json = headers
        .get(header::ACCEPT)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
    if !is_json {
        return uri.clone();
    }

    let query = uri.query().unwrap_or_default();
    let url = format!("{}?format=json&{query}", uri.path());
    url.parse().unwrap_or_else(|_| uri.clone())
}

/// Wraps `data` in an envelope, in the format that the URL requests.
pub(crate) fn response(uri: &Uri, status: StatusCode, data: Value) -> Response {
    with_message(
        uri,
        status,
        status.canonical_reason().unwrap_or_default(),
        data,
    )
}

/// Returns the response for a failed call. Clients display its message.
pub(crate) fn failure(uri: &Uri, error: &Error) -> Response {
    let status = match error.kind() {
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::NotFound | ErrorKind::NotADirectory => StatusCode::NOT_FOUND,
        ErrorKind::Invalid | ErrorKind::NameTooLong => StatusCode::BAD_REQUEST,
        _ => return unavailable(uri.path(), error),
    };
    with_message(uri, status, error.message(), Value::Array(Vec::new()))
}

fn with_message(uri: &Uri, status: StatusCode, message: &str, data: Value) -> Response {
    let is_v2 = uri.path().starts_with(V2_PREFIX);
    // OCS has its own status codes, which differ between its versions.
    let code = match status {
        StatusCode::OK if is_v2 => 200,
        StatusCode::OK => 100,
        StatusCode::UNAUTHORIZED => 997,
        StatusCode::NOT_FOUND if !is_v2 => 998,
        other => other.as_u16(),
    };
    let status_text = if status == StatusCode::OK {
        "ok"
    } else {
        "failure"
    };
    let meta = serde_json::json!({ "status": status_text, "statuscode": code, "message": message });
    let body = serde_json::json!({ "ocs": { "meta": meta, "data": data } });

    let query = uri.query().unwrap_or_default();
    if query.split('&').any(|pair| pair == "format=json") {
        return json(status, &body);
    }

    let mut out = XmlWriter::document_without_encoding(RESPONSE_BYTES);
    write_value(&body, &mut out);
    (
        status,
        [(header::CONTENT_TYPE, "application/xml; charset=utf-8")],
        out.finish(),
    )
        .into_response()
}

/// Writes a JSON value as XML, using object keys as element names.
fn write_value(value: &Value, out: &mut XmlWriter) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                write_element(name, value, out);
            }
        }
        Value::Array(values) => {
            for value in values {
                write_element("element", value, out);
            }
        }
        Value::Bool(value) => out.text(if *value { "1" } else { "" }),
        Value::String(text) => out.text(text),
        Value::Number(number) => out.text(&number.to_string()),
        Value::Null => {}
    }
}

fn write_element(name: &str, value: &Value, out: &mut XmlWriter) {
    out.open_foreign(name, std::iter::empty());
    write_value(value, out);
    out.close();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_values_convert_to_xml() {
        let mut out = XmlWriter::document_without_encoding(0);
        write_value(
            &serde_json::json!({ "a": [1, "<\u{1}"], "b": true, "c": {}, "d": null }),
            &mut out,
        );
        let expected = "<?xml version=\"1.0\"?>\n<a><element>1</element>\
                        <element>&lt;\u{fffd}</element></a><b>1</b><c></c><d></d>";
        assert_eq!(out.finish(), expected);
    }

    #[test]
    fn each_version_has_its_own_success_code() {
        for (path, code) in [
            ("/ocs/v1.php/cloud/user", 100),
            ("/ocs/v2.php/cloud/user", 200),
        ] {
            let uri: Uri = format!("{path}?format=json")
                .parse()
                .expect("the URL is valid");
            let body = response(&uri, StatusCode::OK, Value::Null).into_body();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .build()
                .expect("the runtime starts");
            let text = runtime
                .block_on(axum::body::to_bytes(body, 1000))
                .expect("the whole body arrives");
            let response: Value = serde_json::from_slice(&text).expect("the content is valid JSON");
            assert_eq!(response["ocs"]["meta"]["statuscode"], code);
        }
    }
}

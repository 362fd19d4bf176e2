//! Translates errors into HTTP responses. It maps error kinds to status codes, and writes the XML
//! error bodies of RFC 4918 § 16.

use crate::body::Body;
use crate::request_line::RequestLine;
use crate::xml_writer::XmlWriter;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode, Uri};
use larder_core::{Error, ErrorCode, ErrorKind};

/// The minimum Retry-After value in seconds. An error can ask for a longer wait.
const MIN_RETRY_AFTER_S: u64 = 5;
/// The header whose text Nextcloud and ownCloud desktop clients show for a failed request. They
/// ignore a body in plain text. Source: nextcloud/desktop, `AbstractNetworkJob::errorString`.
pub const ERROR_STRING: HeaderName = HeaderName::from_static("oc-errorstring");

/// An unsuccessful response.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    /// The code of the underlying error. It becomes a response extension, for use in problem
    /// documents.
    code: Option<ErrorCode>,
    /// The precondition or postcondition code. Source: RFC 4918 § 16.
    condition: Option<&'static str>,
    /// The URL path of the resource that `condition` is about.
    href: Option<Vec<u8>>,
    message: String,
    /// The full error chain of a server-side failure. It can contain server paths, so it is logged
    /// but never sent to the client.
    cause: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// True if a concurrent change caused the failure, so that another attempt may succeed.
    concurrent_change: bool,
    /// True if the server is working as intended, for example when the content is only on another
    /// machine or a quota is exhausted.
    is_expected: bool,
}

/// A response extension that explains an error status, such as 503.
#[derive(Clone, Debug)]
pub struct Reason(pub String);

/// Builds the WebDAV error response for a request that failed outside this service.
pub fn error_response(error: Error, method: &Method, uri: &Uri) -> Response<Body> {
    Failure::from(error).into_response(&RequestLine::new(method.clone(), uri.clone()))
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            code: None,
            condition: None,
            href: None,
            message: message.into(),
            cause: None,
            headers: Vec::new(),
            concurrent_change: false,
            is_expected: false,
        }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns the 416 failure for a range outside a resource of `size` bytes.
    pub(crate) fn out_of_range(size: u64) -> Self {
        let message = format!("range is beyond the end: the size is {size} bytes");
        let content_range =
            HeaderValue::try_from(format!("bytes */{size}")).expect("a number is a valid value");
        Self::new(StatusCode::RANGE_NOT_SATISFIABLE, message)
            .header(header::CONTENT_RANGE, content_range)
    }

    /// Adds the precondition or postcondition element of RFC 4918 § 16.
    pub(crate) fn condition(mut self, element: &'static str) -> Self {
        self.condition = Some(element);
        self
    }

    /// Sets the URL path of the resource that the element is about.
    pub(crate) fn href(mut self, href: Vec<u8>) -> Self {
        self.href = Some(href);
        self
    }

    pub(crate) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Replaces the message sent to the client. The original cause is still logged.
    pub(crate) fn with_message(self, message: &str) -> Self {
        Self {
            message: message.to_owned(),
            ..self
        }
    }

    /// Repeats the message in [`ERROR_STRING`].
    pub(crate) fn with_error_string(self) -> Self {
        match HeaderValue::try_from(&self.message) {
            Ok(message) => self.header(ERROR_STRING, message),
            Err(_) => self,
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Marks the failure as the result of a concurrent change.
    pub(crate) fn concurrent_change(mut self) -> Self {
        self.concurrent_change = true;
        self
    }

    pub(crate) fn is_concurrent_change(&self) -> bool {
        self.concurrent_change
    }

    /// Converts the failure into a response to the request `request_line`, and logs server-side
    /// failures.
    pub(crate) fn into_response(self, request_line: &RequestLine) -> Response<Body> {
        if self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED {
            let method = &request_line.method;
            let path = request_line.path();
            let status = self.status.as_u16();
            let message = self.cause.as_ref().unwrap_or(&self.message);
            if self.is_expected {
                // Some clients retry twice a second while a host device is off or paused.
                tracing::debug!(%method, path, status, what = message, "request failed");
            } else {
                tracing::warn!(%method, path, status, what = message, "request failed");
            }
        }

        let mut response = Body::empty_response(self.status);
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response
                .extensions_mut()
                .insert(Reason(self.message.clone()));
        }
        if let Some(code) = self.code {
            response.extensions_mut().insert(code);
        }

        let headers = response.headers_mut();
        for (name, value) in self.headers {
            headers.insert(name, value);
        }
        if self.status == StatusCode::NOT_MODIFIED {
            return response;
        }

        let (content_type, text) = match self.condition {
            Some(element) => {
                let mut out = XmlWriter::document(128);
                out.open_with("D:error", [("D".into(), "DAV:")].into_iter());
                match &self.href {
                    Some(href) => {
                        out.open(element);
                        out.open("D:href");
                        out.bytes(href);
                    }
                    None => out.empty(element),
                }
                ("application/xml; charset=utf-8", out.finish())
            }
            None => (
                "text/plain; charset=utf-8",
                format!("{}\n", self.message).into(),
            ),
        };
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        *response.body_mut() = Body::whole(text);
        response
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Exists | ErrorKind::IsADirectory => StatusCode::METHOD_NOT_ALLOWED,
            ErrorKind::NotADirectory | ErrorKind::NotEmpty => StatusCode::CONFLICT,
            ErrorKind::Invalid | ErrorKind::NameTooLong => StatusCode::BAD_REQUEST,
            ErrorKind::Denied | ErrorKind::ReadOnly => StatusCode::FORBIDDEN,
            ErrorKind::Locked => StatusCode::LOCKED,
            ErrorKind::Conflict => StatusCode::PRECONDITION_FAILED,
            ErrorKind::NoSpace
            | ErrorKind::QuotaExceeded
            | ErrorKind::TooLarge
            | ErrorKind::TooManyLinks => StatusCode::INSUFFICIENT_STORAGE,
            ErrorKind::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorKind::Unavailable | ErrorKind::OutOfMemory => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        };

        // The hint is meant for the administrator, but the user can pass it on.
        let hint = match error.hint() {
            Some(hint) if status == StatusCode::INTERNAL_SERVER_ERROR => format!(": {hint}"),
            _ => String::new(),
        };
        let (message, cause) = if status.is_server_error() {
            (
                format!("{}{hint}", error.message()),
                Some(format!("{error}{hint}")),
            )
        } else {
            (error.to_string(), None)
        };

        let is_expected = error.is_hosted_elsewhere() || error.is_over_quota();
        let failure = Failure {
            code: Some(error.code()),
            cause,
            is_expected,
            ..Failure::new(status, message)
        };

        match status {
            StatusCode::PRECONDITION_FAILED => failure.concurrent_change(),
            StatusCode::LOCKED => failure.condition("D:lock-token-submitted"),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                let requested_wait = error.retry_after().unwrap_or_default();
                let wait_s = requested_wait.as_secs().max(MIN_RETRY_AFTER_S);
                failure.header(header::RETRY_AFTER, wait_s.into())
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::log::capture_logs;
    use tracing::Level;

    #[test]
    fn failed_request_is_logged_with_its_path() {
        let request = http::Request::delete("/dav/home/f?query")
            .body(())
            .expect("the request is valid");
        let request_line = RequestLine::from_request(&request.into_parts().0);
        let failure = Failure::from(Error::corrupt("damaged record"));
        let log = capture_logs(Level::WARN, || drop(failure.into_response(&request_line)));
        assert!(
            log.contains(r#"method=DELETE path="/dav/home/f" status=500"#),
            "{log}"
        );
    }

    #[test]
    fn error_sources_are_logged_but_not_sent() {
        let request = http::Request::get("/dav/home/f")
            .body(())
            .expect("the request is valid");
        let request_line = RequestLine::from_request(&request.into_parts().0);
        let failure =
            Failure::from(Error::corrupt("damaged chunk").with_source("/srv/larder/segments/7"));
        assert!(failure.message.starts_with("damaged chunk") && !failure.message.contains("/srv"));
        let log = capture_logs(Level::WARN, || drop(failure.into_response(&request_line)));
        assert!(
            log.contains("damaged chunk: /srv/larder/segments/7"),
            "{log}"
        );
    }

    #[test]
    fn only_server_faults_log_warnings() {
        let request = http::Request::put("/dav/home/f")
            .body(())
            .expect("the request is valid");
        let request_line = RequestLine::from_request(&request.into_parts().0);
        let log = |error: Error| {
            capture_logs(Level::WARN, || {
                drop(Failure::from(error).into_response(&request_line))
            })
        };
        assert_eq!(
            log(Error::unavailable("its owner has paused").hosted_elsewhere()),
            ""
        );
        assert_eq!(
            log(Error::new(ErrorKind::QuotaExceeded, "the quota is 1 byte")),
            ""
        );
        assert_ne!(
            log(Error::new(ErrorKind::QuotaExceeded, "that of the disk").with_source("EDQUOT")),
            ""
        );
    }

    #[test]
    fn each_error_kind_has_its_status() {
        for (kind, status) in [
            (ErrorKind::NotFound, 404),
            (ErrorKind::NotADirectory, 409),
            (ErrorKind::Invalid, 400),
            (ErrorKind::NameTooLong, 400),
            (ErrorKind::Denied, 403),
            (ErrorKind::ReadOnly, 403),
            (ErrorKind::Locked, 423),
            (ErrorKind::Conflict, 412),
            (ErrorKind::NoSpace, 507),
            (ErrorKind::QuotaExceeded, 507),
            (ErrorKind::TooLarge, 507),
            (ErrorKind::TooManyLinks, 507),
            (ErrorKind::RateLimited, 429),
            (ErrorKind::OutOfMemory, 503),
            (ErrorKind::Unavailable, 503),
            (ErrorKind::Corrupt, 500),
            (ErrorKind::Internal, 500),
            (ErrorKind::Unsupported, 501),
        ] {
            assert_eq!(
                Failure::from(Error::new(kind, "x")).status(),
                status,
                "{kind:?}"
            );
        }
    }
}

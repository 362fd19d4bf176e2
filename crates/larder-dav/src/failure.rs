//! Translates errors into HTTP responses: one match from error kinds to statuses, and the bodies of
//! RFC 4918 § 16.

use crate::body::Body;
use crate::request_line::RequestLine;
use crate::xml_writer::XmlWriter;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode, Uri};
use larder_core::{Error, ErrorKind};

/// How long a client should wait before it retries, in seconds, unless the error says more.
const RETRY_AFTER_S: u64 = 5;

/// An unsuccessful response.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    /// The precondition or postcondition code. Source: RFC 4918 § 16.
    condition: Option<&'static str>,
    /// The URL path that belongs to the code.
    href: Option<Vec<u8>>,
    what: String,
    /// The error of a request that is not the client's fault, with its sources. They can name paths of the
    /// server, so they go to its log, never to a client.
    cause: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// True if a concurrent change caused the failure, so that another attempt may succeed.
    disturbed: bool,
    /// True if the server works as it should: only another machine has the content, or a quota is used up.
    is_expected: bool,
}

/// Why a request cannot be answered now: an extension of responses with the status 503.
#[derive(Clone, Debug)]
pub struct Reason(pub String);

/// Returns the answer to a request of a WebDAV client that failed outside of this service.
pub fn refused(error: Error, method: &Method, uri: &Uri) -> Response<Body> {
    Failure::from(error).into_response(&RequestLine::new(method.clone(), uri.clone()))
}

impl Failure {
    pub(crate) fn new(status: StatusCode, what: impl Into<String>) -> Self {
        Self {
            status,
            condition: None,
            href: None,
            what: what.into(),
            cause: None,
            headers: Vec::new(),
            disturbed: false,
            is_expected: false,
        }
    }

    pub(crate) fn bad_request(what: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, what)
    }

    /// Returns the refusal of a range that is not in a resource of `size` bytes.
    pub(crate) fn out_of_range(size: u64) -> Self {
        let what = format!("range beyond the end: there are {size} bytes");
        let shown = HeaderValue::try_from(format!("bytes */{size}")).expect("a number is a valid value");
        Self::new(StatusCode::RANGE_NOT_SATISFIABLE, what).header(header::CONTENT_RANGE, shown)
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

    /// Replaces the text that the client gets. The log keeps the cause.
    pub(crate) fn say(self, what: &str) -> Self {
        Self { what: what.to_owned(), ..self }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Marks the failure as the result of a concurrent change.
    pub(crate) fn disturbed(mut self) -> Self {
        self.disturbed = true;
        self
    }

    pub(crate) fn is_concurrent_change(&self) -> bool {
        self.disturbed
    }

    /// Returns the response to the request `line`. Logs failures that are not the client's.
    pub(crate) fn into_response(self, line: &RequestLine) -> Response<Body> {
        if self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED {
            let path = line.path();
            let status = self.status.as_u16();
            let what = self.cause.as_ref().unwrap_or(&self.what);
            if self.is_expected {
                // Some clients try again twice a second while a device is off or paused.
                tracing::debug!(method = %line.method, path, status, what, "request failed");
            } else {
                tracing::warn!(method = %line.method, path, status, what, "request failed");
            }
        }
        let mut response = Body::empty_response(self.status);
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.extensions_mut().insert(Reason(self.what.clone()));
        }
        let headers = response.headers_mut();
        headers.extend(self.headers.into_iter().map(|(name, value)| (Some(name), value)));
        if self.status == StatusCode::NOT_MODIFIED {
            return response;
        }
        let (kind, text) = match self.condition {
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
            None => ("text/plain; charset=utf-8", format!("{}\n", self.what).into()),
        };
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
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
            ErrorKind::NoSpace | ErrorKind::QuotaExceeded | ErrorKind::TooLarge | ErrorKind::TooManyLinks => {
                StatusCode::INSUFFICIENT_STORAGE
            }
            ErrorKind::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorKind::Unavailable | ErrorKind::OutOfMemory => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        };
        // The hint is for the administrator, whom the user can inform.
        let hint = error.hint().filter(|_| status == StatusCode::INTERNAL_SERVER_ERROR);
        let hint = hint.map(|hint| format!(": {hint}")).unwrap_or_default();
        let cause = status.is_server_error().then(|| format!("{error}{hint}"));
        let what = if cause.is_some() { format!("{}{hint}", error.what()) } else { error.to_string() };
        let is_expected = error.is_elsewhere() || error.is_over_quota();
        let failure = Failure { cause, is_expected, ..Failure::new(status, what) };
        match status {
            StatusCode::PRECONDITION_FAILED => failure.disturbed(),
            StatusCode::LOCKED => failure.condition("D:lock-token-submitted"),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                let wait_s = error.retry_after().map_or(0, |wait| wait.as_secs()).max(RETRY_AFTER_S);
                failure.header(header::RETRY_AFTER, wait_s.into())
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::log::logged;
    use tracing::Level;

    #[test]
    fn the_log_names_a_failed_request() {
        let request = http::Request::delete("/dav/home/f?query").body(()).expect("the request is valid");
        let line = RequestLine::from_request(&request.into_parts().0);
        let failure = Failure::from(Error::corrupt("damaged record"));
        let log = logged(Level::WARN, || drop(failure.into_response(&line)));
        assert!(log.contains(r#"method=DELETE path="/dav/home/f" status=500"#), "{log}");
    }

    #[test]
    fn only_the_log_has_the_sources_of_an_error() {
        let request = http::Request::get("/dav/home/f").body(()).expect("the request is valid");
        let line = RequestLine::from_request(&request.into_parts().0);
        let failure = Failure::from(Error::corrupt("damaged chunk").with_source("/srv/larder/segments/7"));
        assert!(failure.what.starts_with("damaged chunk") && !failure.what.contains("/srv"));
        let log = logged(Level::WARN, || drop(failure.into_response(&line)));
        assert!(log.contains("damaged chunk: /srv/larder/segments/7"), "{log}");
    }

    #[test]
    fn only_faults_of_the_server_cause_warnings() {
        let request = http::Request::put("/dav/home/f").body(()).expect("the request is valid");
        let line = RequestLine::from_request(&request.into_parts().0);
        let log = |error: Error| logged(Level::WARN, || drop(Failure::from(error).into_response(&line)));
        assert_eq!(log(Error::unavailable("its owner has paused").elsewhere()), "");
        assert_eq!(log(Error::new(ErrorKind::QuotaExceeded, "the quota is 1 byte")), "");
        assert_ne!(log(Error::new(ErrorKind::QuotaExceeded, "that of the disk").with_source("EDQUOT")), "");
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
            assert_eq!(Failure::from(Error::new(kind, "x")).status(), status, "{kind:?}");
        }
    }
}

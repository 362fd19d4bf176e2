//! Explains why a store has refused a request. Of its answer, errors repeat only the code and the region: the
//! rest can contain the signature and the session token.
//!
//! Source: "Error responses" in the API reference of Amazon S3.

use super::url::is_name;
use http::{HeaderMap, StatusCode};
use larder_core::Error;

/// What stores say about the time of a signature. Their codes do not distinguish it from other faults.
const WRONG_TIME: [&str; 5] = ["has expired", "not yet valid", "not valid yet", "too old", "in the future"];

/// An answer that is not a success.
pub(super) struct Refusal {
    status: StatusCode,
    /// Such as `NoSuchKey`; empty if the answer has none.
    code: String,
    /// The region of the bucket, if the answer names it.
    region: Option<String>,
    is_about_time: bool,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let code = element(&body, "Code").filter(|code| is_name(code)).unwrap_or_default();
        let message = element(&body, "Message").unwrap_or_default();
        let region = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.or_else(|| element(&body, "Region")).filter(|region| is_name(region));
        let is_about_time =
            code == "RequestTimeTooSkewed" || WRONG_TIME.iter().any(|words| message.contains(words));
        Self { status, code: code.to_owned(), region: region.map(str::to_owned), is_about_time }
    }

    /// Returns true if the store says that the object does not exist. A proxy before a store that is down may
    /// answer 404, too, so the status is not enough.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code == "NoSuchKey"
    }

    /// Returns true if the same request may succeed in a moment.
    pub(super) fn is_passing(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504)
            || matches!(self.code.as_str(), "RequestTimeout" | "BadDigest" | "OperationAborted")
    }

    /// Returns the error for a request that was signed for `region`.
    pub(super) fn error(&self, region: &str) -> Error {
        let answer = format!("{} {}", self.status.as_u16(), self.code);
        let answer = answer.trim_end();
        let unavailable = |what: &str| Error::unavailable(format!("{what} ({answer})"));
        let denied = |what: &str| Error::denied(format!("{what} ({answer})"));
        let other_region = self.region.as_deref().filter(|other| *other != region);
        match (self.code.as_str(), other_region) {
            _ if self.is_passing() => unavailable("the store is busy or has failed"),
            ("NoSuchBucket", _) => {
                unavailable("the bucket does not exist").advise("create it, or correct its name in the URL")
            }
            ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => {
                denied("the session token is not valid any more")
                    .advise("set a new AWS_SESSION_TOKEN, or use an access key that does not expire")
            }
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => denied("the credentials are wrong")
                .advise("check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            _ if self.is_about_time => unavailable("the clocks of this machine and of the store differ")
                .advise("set the clock, for example with `timedatectl set-ntp true`"),
            // AWS also denies that an object is missing to a key that may not list the bucket.
            _ if matches!(self.status.as_u16(), 401 | 403) => denied("the store denies access").advise(
                "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the key needs s3:GetObject, \
                 s3:PutObject, s3:DeleteObject and s3:ListBucket",
            ),
            (code, Some(other)) if self.status.is_redirection() || code.starts_with("Authorization") => {
                unavailable(&format!("the bucket is in region {other}, not in {region}"))
                    .advise(format!("set region={other} in the URL of the bucket"))
            }
            ("InvalidObjectState", _) => unavailable("the object was moved into an archive")
                .advise("restore it, and remove the lifecycle rule of the bucket"),
            ("", _) => unavailable("the answer is not that of an S3 store")
                .advise("check the endpoint in the URL of the bucket"),
            _ => unavailable("the store refuses the request")
                .advise("check the endpoint and the region in the URL, and the quota of the bucket"),
        }
    }
}

/// Returns the text of the first element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers of AWS, and words of their errors.
    const ANSWERS: [(u16, &str, &str); 7] = [
        (403, "<Code>AccessDenied</Code><Message>Request has expired</Message>", "clocks"),
        (403, "<Code>AccessDenied</Code><Message>Access Denied</Message>", "s3:ListBucket"),
        (400, "<Code>ExpiredToken</Code><Message>The provided token has expired.</Message>", "session"),
        (400, "<Code>AuthorizationQueryParametersError</Code><Region>eu-west-1</Region>", "region=eu-west-1"),
        (403, "<Code>SignatureDoesNotMatch</Code><SignatureProvided>hidden</SignatureProvided>", "wrong"),
        (400, "<Code>token=hidden</Code><Message>hidden</Message>", "endpoint"),
        (404, "<html>Not Found</html>", "endpoint"),
    ];

    #[test]
    fn refusals_say_what_to_do_and_show_no_secret() {
        for (status, body, expected) in ANSWERS {
            let status = StatusCode::from_u16(status).expect("the status is valid");
            let refusal = Refusal::new(status, &HeaderMap::new(), body.as_bytes());
            let error = refusal.error("us-east-1");
            let text = format!("{error}: {:?}", error.hint());
            assert!(text.contains(expected) && !text.contains("hidden") && !refusal.is_missing(), "{text}");
        }
    }

    #[test]
    fn no_refusal_panics() {
        larder_testkit::fuzz(&ANSWERS.map(|(_, body, _)| body), |body| {
            Refusal::new(StatusCode::BAD_REQUEST, &HeaderMap::new(), body).error("us-east-1")
        });
    }
}

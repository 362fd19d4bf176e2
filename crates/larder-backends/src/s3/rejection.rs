//! Turns S3 error responses into actionable errors. Only the status, error code and region are
//! quoted, because the rest of a response can contain the signature and the session token.
//!
//! Source: "Error responses" in the Amazon S3 API reference.

use super::url::is_name;
use http::{HeaderMap, StatusCode};
use larder_core::Error;

/// Phrases that stores use when a signature's timestamp is wrong. Their error codes do not
/// distinguish this from other failures.
const CLOCK_SKEW_PHRASES: [&str; 5] = [
    "has expired",
    "not yet valid",
    "not valid yet",
    "too old",
    "in the future",
];

/// An error response.
pub(super) struct Rejection {
    status: StatusCode,
    /// The error code, such as `NoSuchKey`, or empty if the response has none.
    code: String,
    /// The bucket's region, if the response includes it.
    region: Option<String>,
    is_clock_skew: bool,
    is_full: bool,
}

impl Rejection {
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let code = element(&body, "Code")
            .filter(|code| is_name(code))
            .unwrap_or_default();
        let message = element(&body, "Message").unwrap_or_default();

        let region = headers
            .get("x-amz-bucket-region")
            .and_then(|value| value.to_str().ok());
        let region = region
            .or_else(|| element(&body, "Region"))
            .filter(|region| is_name(region));

        let is_clock_skew = code == "RequestTimeTooSkewed"
            || CLOCK_SKEW_PHRASES
                .iter()
                .any(|phrase| message.contains(phrase));
        // Ceph and MinIO have codes for a full bucket. Backblaze B2 and Garage only say so in the
        // message.
        let is_full = status == StatusCode::INSUFFICIENT_STORAGE
            || code.ends_with("QuotaExceeded")
            || ["storage cap exceeded", "quota is reached"]
                .iter()
                .any(|phrase| message.contains(phrase));

        Self {
            status,
            code: code.to_owned(),
            region: region.map(str::to_owned),
            is_clock_skew,
            is_full,
        }
    }

    /// Returns true if the store reports that the object does not exist. The status alone is not
    /// enough, because a proxy may also return 404 when the store behind it is down.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.code == "NoSuchKey"
    }

    /// Returns true if the failure is transient, so a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..=504)
            || matches!(
                self.code.as_str(),
                "RequestTimeout" | "BadDigest" | "OperationAborted"
            )
    }

    /// Returns the error for a request that was signed for `region`.
    pub(super) fn to_error(&self, region: &str) -> Error {
        let response = format!("{} {}", self.status.as_u16(), self.code);
        let response = response.trim_end();
        let unavailable = |message: &str| Error::unavailable(format!("{message} ({response})"));
        let denied = |message: &str| Error::denied(format!("{message} ({response})"));
        let other_region = self.region.as_deref().filter(|other| *other != region);

        match (self.code.as_str(), other_region) {
            _ if self.is_full => unavailable("the bucket is full").with_hint(
                "raise its quota; if the backup has restore points older than backup-retention, \
                 `larder backup prune --force` deletes them",
            ),
            _ if self.is_transient() => unavailable("the store is busy or has failed"),
            ("NoSuchBucket", _) => unavailable("the bucket does not exist")
                .with_hint("create it, or correct its name in the URL"),
            ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => {
                let hint = "set a new AWS_SESSION_TOKEN, or use an access key that does not expire";
                denied("the session token is no longer valid").with_hint(hint)
            }
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
                denied("the credentials are wrong")
                    .with_hint("check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            _ if self.is_clock_skew => {
                unavailable("the clocks of this machine and the store differ")
                    .with_hint("set the clock, for example with `timedatectl set-ntp true`")
            }
            // AWS also returns 403 for a missing object if the key is not allowed to list the
            // bucket.
            _ if matches!(self.status.as_u16(), 401 | 403) => {
                let hint = "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the key needs \
                            s3:GetObject, s3:PutObject, s3:DeleteObject and s3:ListBucket";
                denied("the store denies access").with_hint(hint)
            }
            // MinIO answers an upload that is signed for another region with `MissingFields`.
            (code, Some(other))
                if self.status.is_redirection()
                    || code.starts_with("Authorization")
                    || code == "MissingFields" =>
            {
                unavailable(&format!("the bucket is in region {other}, not in {region}"))
                    .with_hint(format!("set region={other} in the bucket URL"))
            }
            ("InvalidObjectState", _) => unavailable("the object has been archived")
                .with_hint("restore it, and remove the bucket's lifecycle rule"),
            ("", _) => unavailable("the response is not from an S3 store")
                .with_hint("check the endpoint in the bucket URL"),
            _ => unavailable("the store rejected the request")
                .with_hint("check the endpoint and region in the URL, and the bucket's quota"),
        }
    }
}

/// Returns the text of the first element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once('<')?;
    Some(text.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Responses, each with a word that the resulting error must contain.
    const RESPONSES: [(u16, &str, &str); 8] = [
        (403, "<Code>QuotaExceeded</Code>", "prune"),
        (
            403,
            "<Code>AccessDenied</Code><Message>Request has expired</Message>",
            "clocks",
        ),
        (
            403,
            "<Code>AccessDenied</Code><Message>Access Denied</Message>",
            "s3:ListBucket",
        ),
        (
            400,
            "<Code>ExpiredToken</Code><Message>The provided token has expired.</Message>",
            "session",
        ),
        (
            400,
            "<Code>AuthorizationQueryParametersError</Code><Region>eu-west-1</Region>",
            "region=eu-west-1",
        ),
        (
            403,
            "<Code>SignatureDoesNotMatch</Code><SignatureProvided>hidden</SignatureProvided>",
            "wrong",
        ),
        (
            400,
            "<Code>token=hidden</Code><Message>hidden</Message>",
            "endpoint",
        ),
        (404, "<html>Not Found</html>", "endpoint"),
    ];

    #[test]
    fn errors_are_actionable_and_leak_no_secrets() {
        for (status, body, expected) in RESPONSES {
            let status = StatusCode::from_u16(status).expect("the status is valid");
            let rejection = Rejection::new(status, &HeaderMap::new(), body.as_bytes());
            let error = rejection.to_error("us-east-1");
            let text = format!("{error}: {:?}", error.hint());
            assert!(
                text.contains(expected) && !text.contains("hidden") && !rejection.is_missing(),
                "{text}"
            );
        }
    }

    #[test]
    fn fuzzed_responses_never_panic() {
        larder_testkit::fuzz(&RESPONSES.map(|(_, body, _)| body), |body| {
            Rejection::new(StatusCode::BAD_REQUEST, &HeaderMap::new(), body).to_error("us-east-1")
        });
    }
}

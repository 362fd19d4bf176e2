//! The OpenID Connect client. It builds the URL at which browsers log in, and asks the provider for
//! the user's identity. All calls block.
//!
//! Sources: OpenID Connect Core 1.0 § 3.1 (the authorization code flow); RFC 6749; RFC 7636 (PKCE).

use super::id_token::{Person, TokenValidator};
use super::jws::{KeySet, TokenError};
use super::metadata::Metadata;
use crate::auth::pending_logins::new_secret;
use crate::system::Random;
use axum::body::Bytes;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::{HeaderValue, Request, StatusCode, header, request};
use larder_core::{Error, Result, percent};
use larder_drive::Clock;
use larder_http::client::HttpClient;
use larder_services::VerifiedIdentity;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long the provider's metadata and keys are cached.
const DISCOVERY_TTL: Duration = Duration::from_secs(24 * 3600);
/// How long stale metadata stays in use after a failed refresh.
const REFRESH_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between discovery requests while nothing is cached. Anyone can trigger
/// these requests.
const MIN_DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for a request to the provider. Other logins may have to wait for it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings for logging in through an OpenID provider.
#[derive(Clone, Debug)]
pub struct ProviderSettings {
    /// The provider's URL, with or without a trailing slash.
    pub issuer: String,
    /// The client ID that the provider has assigned to this server.
    pub client_id: String,
    /// The client secret, if there is one.
    pub client_secret: Option<ClientSecret>,
    /// The redirect URL to which browsers return.
    pub redirect_url: String,
    /// The provider's display name.
    pub label: String,
    /// True if a verified email address is enough to log in as the local user with that address.
    pub links_by_email: bool,
    /// True if people who have no account on this server may sign up.
    pub allows_sign_up: bool,
}

/// This server's client secret for the provider. It is redacted in debug output.
#[derive(Clone)]
pub struct ClientSecret(pub String);

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientSecret(..)")
    }
}

/// An OpenID provider, with its cached metadata and keys.
pub struct Provider {
    pub(crate) settings: ProviderSettings,
    http: HttpClient,
    cache: Mutex<DiscoveryCache>,
}

#[derive(Default)]
struct DiscoveryCache {
    discovered: Option<Arc<Discovered>>,
    /// When the next attempt at discovery is due, or `None` before the first one.
    next_attempt: Option<Instant>,
}

impl DiscoveryCache {
    fn is_due(&self, now: Instant) -> bool {
        self.next_attempt.is_none_or(|next| now >= next)
    }

    /// Records the outcome of a discovery attempt. After a failure, returns the previous result if
    /// there is one.
    fn record(&mut self, outcome: Result<Discovered>, now: Instant) -> Result<Arc<Discovered>> {
        match (outcome, &self.discovered) {
            (Ok(discovered), _) => {
                self.next_attempt = Some(now + DISCOVERY_TTL);
                Ok(self.discovered.insert(Arc::new(discovered)).clone())
            }
            (Err(error), Some(old)) => {
                tracing::warn!(%error, "using cached provider keys for login");
                self.next_attempt = Some(now + REFRESH_RETRY_INTERVAL);
                Ok(old.clone())
            }
            (Err(error), None) => {
                self.next_attempt = Some(now + MIN_DISCOVERY_INTERVAL);
                Err(error)
            }
        }
    }
}

/// When to fetch a provider's endpoints and keys again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refresh {
    /// If the cache has expired. Retries after a failure are rate limited.
    IfDue,
    /// Regardless of the cache. Only a token from the provider itself may cause this, so that
    /// anonymous clients cannot force a refresh.
    Always,
}

/// The endpoints and keys of a provider.
struct Discovered {
    metadata: Metadata,
    keys: KeySet,
}

/// A login for which a browser was redirected to the provider. Its random values ensure that only
/// the response to this login is accepted.
pub(crate) struct PendingLogin {
    /// The `state` value that the browser must bring back.
    pub state: String,
    nonce: String,
    /// The PKCE code verifier.
    verifier: String,
}

/// The provider's token response.
#[derive(Deserialize)]
struct Tokens {
    access_token: String,
    id_token: String,
}

impl Provider {
    /// Creates a client for the provider, which does not need to be reachable yet.
    ///
    /// # Errors
    /// `Invalid` if the URL has no host.
    pub fn new(settings: ProviderSettings) -> Result<Self> {
        let http = HttpClient::confined(&settings.issuer, Vec::new())?;
        Ok(Self {
            settings,
            http,
            cache: Mutex::default(),
        })
    }

    /// Starts a login. Returns the URL to redirect the browser to, and the state needed to complete
    /// the login.
    ///
    /// # Errors
    /// `Unavailable` if discovery fails, including when the provider supplies a forbidden URL.
    pub(crate) fn begin(&self, random: Random) -> Result<(String, PendingLogin)> {
        let discovered = self.discovered(Refresh::IfDue)?;
        let pending = PendingLogin {
            state: new_secret(random),
            nonce: new_secret(random),
            verifier: new_secret(random),
        };
        Ok((
            self.settings
                .authorization_url(&discovered.metadata, &pending),
            pending,
        ))
    }

    /// Completes a login and returns the confirmed identity. `code` is the authorization code that
    /// the browser brought back together with the state in `pending`.
    ///
    /// # Errors
    /// `Denied` if the provider does not confirm the login with valid tokens; `Unavailable` if
    /// discovery fails.
    pub(crate) fn identity(&self, code: &str, pending: &PendingLogin) -> Result<VerifiedIdentity> {
        let mut discovered = self.discovered(Refresh::IfDue)?;
        let tokens = self.exchange_code(&discovered.metadata, code, &pending.verifier);
        let tokens = tokens.map_err(|error| unconfirmed_error().with_source(error))?;

        let validate = |discovered: &Discovered| {
            self.validator(discovered).validate_id_token(
                &tokens.id_token,
                &pending.nonce,
                Clock::system().now().secs(),
            )
        };
        let mut validated = validate(&discovered);
        if matches!(validated, Err(TokenError::NoMatchingKey)) {
            // The provider may have rotated its keys (Core § 10.1.1).
            discovered = self.discovered(Refresh::Always)?;
            validated = validate(&discovered);
        }
        let mut person =
            validated.map_err(|error| unconfirmed_error().with_source(error.reason()))?;

        // Some providers leave the email address out of the ID token, so request it from the
        // UserInfo endpoint. A failure is not fatal, because a user who is already linked does not
        // need an address to log in.
        if person.email.is_none()
            && self.settings.links_by_email
            && let Some(endpoint) = &discovered.metadata.userinfo_endpoint
        {
            let bearer = HeaderValue::try_from(format!("Bearer {}", tokens.access_token))
                .map_err(|_| Error::denied("the identity provider sent an invalid access token"))?;
            let request = Request::get(endpoint).header(header::AUTHORIZATION, bearer);
            match self.user_info(&discovered, request, &person.subject) {
                Ok(info) => {
                    person.email = info.email;
                    person.is_email_verified = info.is_email_verified;
                }
                Err(error) => tracing::warn!(%error, "logging in without an email address"),
            }
        }

        let Person {
            subject,
            email,
            is_email_verified,
            name,
        } = person;
        let label = name
            .or_else(|| email.clone())
            .unwrap_or_else(|| subject.clone());
        Ok(VerifiedIdentity {
            issuer: discovered.metadata.issuer.clone(),
            subject,
            email: if is_email_verified { email } else { None },
            label,
            client: None,
        })
    }

    fn validator<'a>(&'a self, discovered: &'a Discovered) -> TokenValidator<'a> {
        let Discovered { metadata, keys } = discovered;
        TokenValidator {
            issuer: &metadata.issuer,
            keys,
            client_id: &self.settings.client_id,
        }
    }

    /// Exchanges an authorization code for tokens.
    fn exchange_code(&self, metadata: &Metadata, code: &str, verifier: &str) -> Result<Tokens> {
        let (request, body) = self.settings.token_request(metadata, code, verifier);
        // The parser's error could quote a token, so it is left out.
        serde_json::from_slice(&self.send(request, body)?)
            .map_err(|_| Error::invalid("invalid token response"))
    }

    fn user_info(
        &self,
        discovered: &Discovered,
        request: request::Builder,
        subject: &str,
    ) -> Result<Person> {
        let body = self.send(request, String::new())?;
        self.validator(discovered)
            .validate_user_info(&body, subject)
            .map_err(|error| Error::invalid(error.reason()))
    }

    /// Returns the provider's endpoints and keys.
    fn discovered(&self, refresh: Refresh) -> Result<Arc<Discovered>> {
        // The lock is held during the request, so that other callers wait for its result instead of
        // sending their own.
        let mut cache = self.cache.lock();
        if refresh == Refresh::IfDue && !cache.is_due(Instant::now()) {
            let cached = cache.discovered.clone();
            return cached
                .ok_or_else(|| Error::unavailable("the provider was unreachable a moment ago"));
        }
        let outcome = self.discover().map_err(|error| {
            Error::unavailable("cannot fetch the provider's metadata").with_source(error)
        });
        cache.record(outcome, Instant::now())
    }

    fn discover(&self) -> Result<Discovered> {
        let issuer = &self.settings.issuer;
        let get = |url: &str| self.send(Request::get(url), String::new());
        let metadata = Metadata::parse(&get(&Metadata::url(issuer))?, issuer)?;
        let keys = serde_json::from_slice(&get(&metadata.jwks_uri)?);
        let keys = keys.map_err(|error| Error::invalid("invalid key set").with_source(error))?;
        Ok(Discovered { metadata, keys })
    }

    /// Sends a request, and returns the body of a successful response. Must run on a blocking
    /// thread of the runtime.
    fn send(&self, request: request::Builder, body: String) -> Result<Bytes> {
        let request = request
            .header(header::ACCEPT, "application/json")
            .body(Bytes::from(body));
        let request =
            request.map_err(|error| Error::invalid("invalid endpoint").with_source(error))?;

        let url = request.uri().clone();
        let response = Handle::current().block_on(self.http.fetch(request, REQUEST_TIMEOUT))?;
        if response.status() == StatusCode::OK {
            return Ok(response.into_body());
        }

        // Include the `error` and `error_description` fields, which tell the operator what is
        // wrong, such as the client secret (RFC 6749 § 5.2).
        let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let mut message = format!("{url} responded with {}", response.status());
        for name in ["error", "error_description"] {
            if let Some(text) = problem[name].as_str() {
                message += &format!(": {text:?}");
            }
        }
        Err(Error::unavailable(message))
    }
}

impl ProviderSettings {
    /// Returns the URL at which a browser logs in (Core § 3.1.2.1, RFC 7636 § 4.3).
    fn authorization_url(&self, metadata: &Metadata, pending: &PendingLogin) -> String {
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&pending.verifier));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &self.redirect_url),
            ("scope", "openid email profile"),
            ("state", &pending.state),
            ("nonce", &pending.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        // The endpoint's own query has to be kept (RFC 6749 § 3.1).
        let endpoint = &metadata.authorization_endpoint;
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        format!("{endpoint}{separator}{query}")
    }

    /// Returns the head and the body of a token request (Core § 3.1.3.1, RFC 7636 § 4.5).
    fn token_request(
        &self,
        metadata: &Metadata,
        code: &str,
        verifier: &str,
    ) -> (request::Builder, String) {
        let mut request = Request::post(&metadata.token_endpoint)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields: Vec<(&str, &str)> = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", &self.redirect_url),
        ];

        match &self.client_secret {
            Some(ClientSecret(secret)) if metadata.accepts_basic_auth() => {
                // RFC 6749 § 2.3.1 requires the client ID and the secret to be percent-encoded
                // before they are joined.
                let credentials = format!(
                    "{}:{}",
                    percent::encoded(&self.client_id),
                    percent::encoded(secret)
                );
                request = request.header(
                    header::AUTHORIZATION,
                    format!("Basic {}", STANDARD.encode(credentials)),
                );
            }
            Some(ClientSecret(secret)) => {
                fields.push(("client_id", &self.client_id));
                fields.push(("client_secret", secret));
            }
            None => fields.push(("client_id", &self.client_id)),
        }

        (request, form(&fields))
    }
}

/// Encodes fields as a query or as the body of a form.
fn form(fields: &[(&str, &str)]) -> String {
    let fields: Vec<String> = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", percent::encoded(value)))
        .collect();
    fields.join("&")
}

fn unconfirmed_error() -> Error {
    Error::denied("the provider did not confirm the login")
}

#[cfg(test)]
mod tests {
    use super::super::metadata::tests::metadata_with;
    use super::*;
    use larder_testkit::fuzz;
    use serde_json::json;

    fn settings(secret: Option<&str>) -> ProviderSettings {
        ProviderSettings {
            issuer: "https://id.example/home".to_owned(),
            client_id: "a:b".to_owned(),
            client_secret: secret.map(|secret| ClientSecret(secret.to_owned())),
            redirect_url: "https://d.example/c".to_owned(),
            label: String::new(),
            links_by_email: false,
            allows_sign_up: false,
        }
    }

    /// The verifier and its challenge are from RFC 7636, appendix B.
    #[test]
    fn authorization_url_has_a_pkce_challenge_and_keeps_the_query() {
        let metadata = metadata_with("authorization_endpoint", json!("https://id.example/a?p=1"));
        let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".to_owned();
        let pending = PendingLogin {
            state: "s".to_owned(),
            nonce: "n".to_owned(),
            verifier,
        };
        assert_eq!(
            settings(None).authorization_url(&metadata.expect("the metadata is valid"), &pending),
            "https://id.example/a?p=1&response_type=code&client_id=a%3Ab\
             &redirect_uri=https%3A%2F%2Fd.example%2Fc&scope=openid%20email%20profile\
             &state=s&nonce=n&code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM\
             &code_challenge_method=S256"
        );
    }

    #[test]
    fn uses_the_auth_method_that_the_provider_supports() {
        let common = "grant_type=authorization_code&code=x%26y&code_verifier=v\
                      &redirect_uri=https%3A%2F%2Fd.example%2Fc";
        let basic = format!("Basic {}", STANDARD.encode("a%3Ab:s%26t"));
        for (methods, secret, authorization, fields) in [
            (Value::Null, Some("s&t"), Some(basic.as_str()), ""),
            (
                json!(["client_secret_post", "client_secret_basic"]),
                Some("s&t"),
                Some(basic.as_str()),
                "",
            ),
            (
                json!(["client_secret_post"]),
                Some("s&t"),
                None,
                "&client_id=a%3Ab&client_secret=s%26t",
            ),
            (Value::Null, None, None, "&client_id=a%3Ab"),
        ] {
            let metadata = metadata_with("token_endpoint_auth_methods_supported", methods)
                .expect("it is valid");
            let (request, body) = settings(secret).token_request(&metadata, "x&y", "v");
            let sent = request
                .headers_ref()
                .expect("the request is valid")
                .get(header::AUTHORIZATION);
            assert_eq!(sent.and_then(|value| value.to_str().ok()), authorization);
            assert_eq!(body, format!("{common}{fields}"));
        }
    }

    #[test]
    fn a_failed_refresh_keeps_the_old_keys_and_is_retried_soon() {
        let metadata =
            metadata_with("userinfo_endpoint", Value::Null).expect("the metadata is valid");
        let keys = serde_json::from_str(r#"{"keys":[]}"#).expect("the key set is valid");
        let mut cache = DiscoveryCache::default();
        let start = Instant::now();
        let first = cache
            .record(Ok(Discovered { metadata, keys }), start)
            .expect("the attempt succeeded");
        assert!(!cache.is_due(start + REFRESH_RETRY_INTERVAL));

        let expired = start + DISCOVERY_TTL;
        assert!(cache.is_due(expired));
        let kept = cache
            .record(Err(Error::unavailable("down")), expired)
            .expect("the old keys are used");
        assert!(Arc::ptr_eq(&kept, &first));
        assert!(!cache.is_due(expired + MIN_DISCOVERY_INTERVAL));
        assert!(cache.is_due(expired + REFRESH_RETRY_INTERVAL));
    }

    #[test]
    fn debug_output_hides_the_secret() {
        assert!(!format!("{:?}", settings(Some("hunter2"))).contains("hunter2"));
    }

    #[test]
    fn parsing_token_responses_never_panics() {
        let valid =
            r#"{"access_token":"a","token_type":"Bearer","expires_in":"300","id_token":"a.b.c"}"#;
        assert!(serde_json::from_str::<Tokens>(valid).is_ok());
        fuzz(&[valid], |json| {
            serde_json::from_slice::<Tokens>(json).is_ok()
        });
    }
}

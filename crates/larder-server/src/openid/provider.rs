//! The client of an OpenID provider: sends browsers there to log in, and asks for the identity of the person.
//! All calls block.
//!
//! Sources: OpenID Connect Core 1.0 § 3.1 (the authorization code flow); RFC 6749; RFC 7636 (PKCE).

use super::id_token::{Person, TokenValidator};
use super::jws::{KeySet, TokenFault};
use super::metadata::Metadata;
use crate::auth::pending_log_ins::new_secret;
use crate::system::Random;
use axum::body::Bytes;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::{HeaderValue, Request, StatusCode, header, request};
use larder_core::{Error, Result, percent};
use larder_drive::Clock;
use larder_gate::client::HttpClient;
use larder_team::ConfirmedIdentity;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The time for which the description of the provider is cached, with its keys.
const KNOWN_FOR: Duration = Duration::from_secs(24 * 3600);
/// The shortest time between two requests for it, which strangers can cause.
const PAUSE: Duration = Duration::from_secs(2);
/// The most time for a request, with its answer. Other log-ins may have to wait for it.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Settings of log-ins with a provider.
#[derive(Clone, Debug)]
pub struct ProviderSettings {
    /// The URL of the provider, with or without a slash at its end.
    pub issuer: String,
    /// The id that the provider has given to this server.
    pub client_id: String,
    /// The secret that belongs to it, if there is one.
    pub client_secret: Option<ClientSecret>,
    /// The URL at which browsers come back.
    pub redirect: String,
    /// The name of the provider, as people know it.
    pub label: String,
    /// True if a verified e-mail address is enough to log in as the user who has it here.
    pub links_by_email: bool,
    /// True if people without a user here get one.
    pub allows_sign_up: bool,
}

/// The password of this server at the provider. Debug output hides it.
#[derive(Clone)]
pub struct ClientSecret(pub String);

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientSecret(..)")
    }
}

/// An OpenID provider, with what is known of it.
pub struct Provider {
    pub(crate) settings: ProviderSettings,
    http: HttpClient,
    cache: Mutex<DiscoveryCache>,
}

#[derive(Default)]
struct DiscoveryCache {
    discovered: Option<Arc<Discovered>>,
    /// When discovery was last attempted.
    asked: Option<Instant>,
}

/// The endpoints and keys of a provider.
struct Discovered {
    metadata: Metadata,
    keys: KeySet,
}

/// A log-in for which a browser went to the provider. It fits only one answer.
pub(crate) struct PendingLogIn {
    /// The state that the browser has to bring back.
    pub state: String,
    nonce: String,
    /// The PKCE code verifier.
    verifier: String,
}

/// The answer of a provider after a log-in.
#[derive(Deserialize)]
struct Tokens {
    access_token: String,
    id_token: String,
}

impl Provider {
    /// Prepares log-ins. The provider need not be reachable yet.
    ///
    /// # Errors
    /// `Invalid` for a URL without a host.
    pub fn new(settings: ProviderSettings) -> Result<Self> {
        let http = HttpClient::confined(&settings.issuer, Vec::new())?;
        Ok(Self { settings, http, cache: Mutex::default() })
    }

    /// Begins a log-in. Returns the address to which the browser goes, too.
    ///
    /// # Errors
    /// `Unavailable` if the provider does not describe itself, and if it names forbidden addresses.
    pub(crate) fn begin(&self, random: Random) -> Result<(String, PendingLogIn)> {
        let discovered = self.discovered(false)?;
        let begun = PendingLogIn {
            state: new_secret(random),
            nonce: new_secret(random),
            verifier: new_secret(random),
        };
        Ok((self.settings.authorization_url(&discovered.metadata, &begun), begun))
    }

    /// Returns the identity that has logged in. `code` is the code that the browser brought back with the
    /// state of `begun`.
    ///
    /// # Errors
    /// `Denied` if the provider does not confirm the log-in with valid tokens; `Unavailable` if it does not
    /// describe itself.
    pub(crate) fn identity(&self, code: &str, begun: &PendingLogIn) -> Result<ConfirmedIdentity> {
        let mut discovered = self.discovered(false)?;
        let tokens = self.tokens(&discovered.metadata, code, &begun.verifier);
        let tokens = tokens.map_err(|error| unconfirmed().with_source(error))?;
        let validate = |discovered: &Discovered| {
            self.validator(discovered).id_token(&tokens.id_token, &begun.nonce, Clock::system().now().secs())
        };
        let mut validated = validate(&discovered);
        if matches!(validated, Err(TokenFault::Unsigned)) {
            // The provider may have rotated its keys (Core § 10.1.1).
            discovered = self.discovered(true)?;
            validated = validate(&discovered);
        }
        let mut person = validated.map_err(|fault| unconfirmed().with_source(fault.what()))?;
        // Some providers leave the email address out of the token. A user who is already linked needs none.
        if person.email.is_none()
            && self.settings.links_by_email
            && let Some(endpoint) = &discovered.metadata.userinfo_endpoint
        {
            let bearer = HeaderValue::try_from(format!("Bearer {}", tokens.access_token))
                .map_err(|_| Error::denied("the identity provider sent an invalid access token"))?;
            let request = Request::get(endpoint).header(header::AUTHORIZATION, bearer);
            match self.user_info(&discovered, request, &person.subject) {
                Ok(info) => (person.email, person.is_email_verified) = (info.email, info.is_email_verified),
                Err(error) => tracing::warn!(%error, "log-in without an address"),
            }
        }
        let Person { subject, email, is_email_verified, name } = person;
        let label = name.or_else(|| email.clone()).unwrap_or_else(|| subject.clone());
        let email = email.filter(|_| is_email_verified);
        let issuer = discovered.metadata.issuer.clone();
        Ok(ConfirmedIdentity { issuer, subject, email, label, client: None })
    }

    fn validator<'a>(&'a self, discovered: &'a Discovered) -> TokenValidator<'a> {
        let Discovered { metadata, keys } = discovered;
        TokenValidator { issuer: &metadata.issuer, keys, client_id: &self.settings.client_id }
    }

    /// Exchanges an authorization code for tokens.
    fn tokens(&self, metadata: &Metadata, code: &str, verifier: &str) -> Result<Tokens> {
        let (request, body) = self.settings.token_request(metadata, code, verifier);
        // The parser's error could quote a token, so it is left out.
        serde_json::from_slice(&self.send(request, body)?)
            .map_err(|_| Error::invalid("invalid token response"))
    }

    fn user_info(&self, discovered: &Discovered, request: request::Builder, subject: &str) -> Result<Person> {
        let body = self.send(request, String::new())?;
        self.validator(discovered).user_info(&body, subject).map_err(|fault| Error::invalid(fault.what()))
    }

    /// Returns the endpoints and keys of the provider. Requests them again if `needs_new`, or if they are
    /// old, but then not too often.
    fn discovered(&self, needs_new: bool) -> Result<Arc<Discovered>> {
        // Held during the request, so that others wait for its result and do not send another one.
        let mut cache = self.cache.lock();
        let age = cache.asked.map(|asked| asked.elapsed());
        // Only a token of the provider itself needs new keys, so strangers do not cause that.
        let is_pausing = !needs_new && age.is_some_and(|age| age < PAUSE);
        let is_old = needs_new || age.is_none_or(|age| age >= KNOWN_FOR);
        if let Some(discovered) = cache.discovered.as_ref().filter(|_| is_pausing || !is_old) {
            return Ok(discovered.clone());
        }
        if is_pausing {
            return Err(Error::unavailable("the provider did not answer a moment ago"));
        }
        let found = self.discover();
        cache.asked = Some(Instant::now());
        let found = match found {
            Ok(found) => Arc::new(found),
            Err(error) => {
                let error = Error::unavailable("the provider does not describe itself").with_source(error);
                let Some(old) = cache.discovered.clone() else { return Err(error) };
                tracing::warn!(%error, "old keys used for log-in");
                old
            }
        };
        cache.discovered = Some(found.clone());
        Ok(found)
    }

    fn discover(&self) -> Result<Discovered> {
        let issuer = &self.settings.issuer;
        let metadata =
            Metadata::parse(&self.send(Request::get(Metadata::url(issuer)), String::new())?, issuer)?;
        let keys = serde_json::from_slice(&self.send(Request::get(&metadata.jwks_uri), String::new())?);
        let keys = keys.map_err(|error| Error::invalid("invalid key set").with_source(error))?;
        Ok(Discovered { metadata, keys })
    }

    /// Sends a request, and returns the body of a successful response. Must run on a blocking thread of the
    /// runtime.
    fn send(&self, request: request::Builder, body: String) -> Result<Bytes> {
        let request = request.header(header::ACCEPT, "application/json").body(Bytes::from(body));
        let request = request.map_err(|error| Error::invalid("invalid endpoint").with_source(error))?;
        let url = request.uri().clone();
        let response = Handle::current().block_on(self.http.fetch(request, ANSWER_WITHIN))?;
        if response.status() == StatusCode::OK {
            return Ok(response.into_body());
        }
        // These fields tell the operator about a wrong secret, for example (RFC 6749 § 5.2).
        let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let mut what = format!("{url} responded with {}", response.status());
        for name in ["error", "error_description"] {
            if let Some(text) = problem[name].as_str() {
                what += &format!(": {text:?}");
            }
        }
        Err(Error::unavailable(what))
    }
}

impl ProviderSettings {
    /// Returns the URL at which a browser logs in (Core § 3.1.2.1, RFC 7636 § 4.3).
    fn authorization_url(&self, metadata: &Metadata, begun: &PendingLogIn) -> String {
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&begun.verifier));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &self.redirect),
            ("scope", "openid email profile"),
            ("state", &begun.state),
            ("nonce", &begun.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        // The endpoint's own query has to be kept (RFC 6749 § 3.1).
        let endpoint = &metadata.authorization_endpoint;
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        format!("{endpoint}{separator}{query}")
    }

    /// Returns the head and the body of a token request (Core § 3.1.3.1, RFC 7636 § 4.5).
    fn token_request(&self, metadata: &Metadata, code: &str, verifier: &str) -> (request::Builder, String) {
        let mut request = Request::post(&metadata.token_endpoint)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields: Vec<(&str, &str)> = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", &self.redirect),
        ];
        // RFC 6749 § 2.3.1, which encodes both parts before it joins them.
        match &self.client_secret {
            Some(ClientSecret(secret)) if metadata.accepts_basic_auth() => {
                let credentials =
                    format!("{}:{}", percent::encoded(&self.client_id), percent::encoded(secret));
                request =
                    request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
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
    let fields: Vec<String> =
        fields.iter().map(|(name, value)| format!("{name}={}", percent::encoded(value))).collect();
    fields.join("&")
}

fn unconfirmed() -> Error {
    Error::denied("the provider did not confirm the log-in")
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
            redirect: "https://d.example/c".to_owned(),
            label: String::new(),
            links_by_email: false,
            allows_sign_up: false,
        }
    }

    /// The verifier and its challenge are from RFC 7636, appendix B.
    #[test]
    fn the_authorization_url_has_a_pkce_challenge_and_keeps_the_query_of_the_endpoint() {
        let metadata = metadata_with("authorization_endpoint", json!("https://id.example/a?p=1"));
        let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".to_owned();
        let begun = PendingLogIn { state: "s".to_owned(), nonce: "n".to_owned(), verifier };
        assert_eq!(
            settings(None).authorization_url(&metadata.expect("the metadata is valid"), &begun),
            "https://id.example/a?p=1&response_type=code&client_id=a%3Ab\
             &redirect_uri=https%3A%2F%2Fd.example%2Fc&scope=openid%20email%20profile&state=s&nonce=n\
             &code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM&code_challenge_method=S256"
        );
    }

    #[test]
    fn the_client_authenticates_in_the_way_that_the_provider_supports() {
        let common = "grant_type=authorization_code&code=x%26y&code_verifier=v\
                      &redirect_uri=https%3A%2F%2Fd.example%2Fc";
        let basic = format!("Basic {}", STANDARD.encode("a%3Ab:s%26t"));
        for (methods, secret, authorization, fields) in [
            (Value::Null, Some("s&t"), Some(basic.as_str()), ""),
            (json!(["client_secret_post", "client_secret_basic"]), Some("s&t"), Some(basic.as_str()), ""),
            (json!(["client_secret_post"]), Some("s&t"), None, "&client_id=a%3Ab&client_secret=s%26t"),
            (Value::Null, None, None, "&client_id=a%3Ab"),
        ] {
            let metadata =
                metadata_with("token_endpoint_auth_methods_supported", methods).expect("it is valid");
            let (request, body) = settings(secret).token_request(&metadata, "x&y", "v");
            let sent = request.headers_ref().expect("the request is valid").get(header::AUTHORIZATION);
            assert_eq!(sent.and_then(|value| value.to_str().ok()), authorization);
            assert_eq!(body, format!("{common}{fields}"));
        }
    }

    #[test]
    fn debug_output_hides_the_secret() {
        assert!(!format!("{:?}", settings(Some("hunter2"))).contains("hunter2"));
    }

    #[test]
    fn no_token_response_panics() {
        let valid = r#"{"access_token":"a","token_type":"Bearer","expires_in":"300","id_token":"a.b.c"}"#;
        assert!(serde_json::from_str::<Tokens>(valid).is_ok());
        fuzz(&[valid], |json| serde_json::from_slice::<Tokens>(json).is_ok());
    }
}

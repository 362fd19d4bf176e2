//! The client of an OpenID provider: sends browsers there to log in, and asks for the identity of the person.
//! All calls block.
//!
//! Sources: OpenID Connect Core 1.0 § 3.1 and Discovery 1.0; RFC 7636 (PKCE).

use super::id_token::{TokenFault, TokenPurpose};
use axum::body::Bytes;
use http::{HeaderValue, StatusCode};
use larder_core::{Error, Result};
use larder_drive::Clock;
use larder_gate::client::HttpClient;
use larder_team::ConfirmedIdentity;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreProviderMetadata, CoreUserInfoClaims,
};
use openidconnect::{
    AccessToken, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, DiscoveryError,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, Nonce,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope, SubjectIdentifier,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The time for which the description of the provider is cached, with its keys.
const KNOWN_FOR: Duration = Duration::from_secs(24 * 3600);
/// The shortest time between two requests for it, which strangers can cause.
const PAUSE: Duration = Duration::from_secs(2);
/// The most time for a request, with its answer. Other log-ins may have to wait for it.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The longest id of a person. Source: OpenID Connect Core 1.0 § 2.
const SUBJECT_MAX_BYTES: usize = 255;

/// Settings of log-ins with a provider.
#[derive(Clone, Debug)]
pub struct ProviderSettings {
    /// The URL of the provider, with or without a slash at its end.
    pub issuer: IssuerUrl,
    /// The id that the provider has given to this server.
    pub client_id: ClientId,
    /// The secret that belongs to it, if there is one.
    pub client_secret: Option<ClientSecret>,
    /// The URL at which browsers come back.
    pub redirect: RedirectUrl,
    /// The name of the provider, as people know it.
    pub label: String,
    /// True if a verified e-mail address is enough to log in as the user who has it here.
    pub links_by_email: bool,
    /// True if people without a user here get one.
    pub allows_sign_up: bool,
}

/// An OpenID provider, with what is known of it.
pub struct Provider {
    pub(crate) settings: ProviderSettings,
    web: HttpClient,
    known: Mutex<ProviderDescription>,
}

#[derive(Default)]
struct ProviderDescription {
    /// The addresses and keys of the provider.
    metadata: Option<Arc<CoreProviderMetadata>>,
    /// When the provider was last asked for them.
    asked: Option<Instant>,
}

/// A log-in for which a browser went to the provider. It fits only one answer.
pub(crate) struct PendingLogIn {
    /// The state that the browser has to bring back.
    pub state: String,
    nonce: Nonce,
    verifier: PkceCodeVerifier,
}

/// The answer of a provider after a log-in.
#[derive(Deserialize)]
struct Tokens {
    access_token: String,
    id_token: String,
}

/// The client of `openidconnect`, with the addresses that the provider has named.
type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

impl Provider {
    /// Prepares log-ins. The provider need not be reachable yet.
    ///
    /// # Errors
    /// `Invalid` for a URL without a host.
    pub fn new(settings: ProviderSettings) -> Result<Self> {
        let web = HttpClient::confined(&settings.issuer, Vec::new())?;
        Ok(Self { settings, web, known: Mutex::default() })
    }

    /// Begins a log-in. Returns the address to which the browser goes, too.
    ///
    /// # Errors
    /// `Unavailable` if the provider does not describe itself, and if it names forbidden addresses.
    pub(crate) fn begin(&self) -> Result<(String, PendingLogIn)> {
        let client = self.client(&*self.metadata(false)?);
        let flow = CoreAuthenticationFlow::AuthorizationCode;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let (url, state, nonce) = client
            .authorize_url(flow, CsrfToken::new_random, Nonce::new_random)
            .add_scopes(["email", "profile"].map(|scope| Scope::new(scope.to_owned())))
            .set_pkce_challenge(challenge)
            .url();
        Ok((url.to_string(), PendingLogIn { state: state.into_secret(), nonce, verifier }))
    }

    /// Returns the identity that has logged in. `code` is the code that the browser brought back with the
    /// state of `begun`.
    ///
    /// # Errors
    /// `Denied` if the provider does not confirm the log-in with valid tokens; `Unavailable` if it does not
    /// describe itself.
    pub(crate) fn identity(&self, code: String, begun: PendingLogIn) -> Result<ConfirmedIdentity> {
        let metadata = self.metadata(false)?;
        let client = self.client(&metadata);
        let Tokens { access_token, id_token } = self.tokens(&client, code, begun.verifier)?;
        let person = |provider: &CoreProviderMetadata| {
            let now_s = Clock::system().now().secs();
            let client_id = &self.settings.client_id;
            TokenPurpose { provider, client_id, nonce: &begun.nonce, now_s }.person(&id_token)
        };
        let person = match person(&metadata) {
            Err(TokenFault::Unsigned) => person(&*self.metadata(true)?),
            checked => checked,
        };
        let person = person.map_err(|fault| unconfirmed().with_source(Error::invalid(fault.what())))?;
        let subject = person.subject.clone();
        if subject.is_empty() || subject.len() > SUBJECT_MAX_BYTES {
            return Err(unconfirmed());
        }
        let mut email = person.email().map(str::to_owned);
        let mut is_verified = person.has_verified_email();
        let is_person = SubjectIdentifier::new(subject.clone());
        if email.is_none()
            && self.settings.links_by_email
            && let Ok(asked) = client.user_info(AccessToken::new(access_token.clone()), Some(is_person))
        {
            // `openidconnect` panics if the token does not fit into a header.
            if HeaderValue::from_str(&access_token).is_err() {
                return Err(Error::denied("the identity provider sent an invalid access token"));
            }
            // Some providers leave the address out of the token. A user who is linked needs none.
            let found: Result<CoreUserInfoClaims, _> = asked.request(&|request: HttpRequest| {
                let answer = self.send(request)?;
                Ok::<_, Error>(answer.map(needed_claims))
            });
            match found.map_err(|error| Error::unavailable("no e-mail address").with_source(error)) {
                Ok(found) => {
                    email = found.email().map(|email| email.as_str().to_owned());
                    is_verified = found.email_verified() == Some(true);
                }
                Err(error) => tracing::warn!(%error, "log-in without an address"),
            }
        }
        let label = person.name().or(email.as_deref()).unwrap_or(&subject).to_owned();
        let email = email.filter(|_| is_verified);
        let issuer = metadata.issuer().as_str().to_owned();
        Ok(ConfirmedIdentity { issuer, subject, email, label, client: None })
    }

    /// Exchanges the code of a log-in for tokens.
    fn tokens(&self, client: &Client, code: String, verifier: PkceCodeVerifier) -> Result<Tokens> {
        let asked = client.exchange_code(AuthorizationCode::new(code));
        let asked = asked.map_err(|error| unconfirmed().with_source(error))?;
        let content = Mutex::new(Vec::new());
        let send = |request: HttpRequest| {
            let answer = self.send(request)?;
            if answer.status() == StatusCode::OK {
                content.lock().clone_from(answer.body());
            }
            Ok::<_, Error>(answer)
        };
        // `openidconnect` refuses an answer because of fields that no one reads here, such as a time as text.
        let answered = asked.set_pkce_verifier(verifier).request(&send);
        serde_json::from_slice(&content.lock()).map_err(|_| match answered {
            Ok(_) => unconfirmed(),
            Err(error) => unconfirmed().with_source(error),
        })
    }

    /// Returns the addresses and keys of the provider. Asks for them if `needs_new`, or if they are old, but
    /// then not too often.
    fn metadata(&self, needs_new: bool) -> Result<Arc<CoreProviderMetadata>> {
        // Held during the request, so that others wait for its result and do not send another one.
        let mut known = self.known.lock();
        let age = known.asked.map(|asked| asked.elapsed());
        // Only a token of the provider itself needs new keys, so strangers do not cause that.
        let is_pausing = !needs_new && age.is_some_and(|age| age < PAUSE);
        let is_old = needs_new || age.is_none_or(|age| age >= KNOWN_FOR);
        if let Some(metadata) = known.metadata.as_ref().filter(|_| is_pausing || !is_old) {
            return Ok(metadata.clone());
        }
        if is_pausing {
            return Err(Error::unavailable("the provider did not answer a moment ago"));
        }
        let found = self.discover();
        known.asked = Some(Instant::now());
        let found = match found {
            Ok(found) => Arc::new(found),
            Err(error) => {
                let error = Error::unavailable("the provider does not describe itself").with_source(error);
                let Some(old) = known.metadata.clone() else { return Err(error) };
                tracing::warn!(%error, "old keys used for log-in");
                old
            }
        };
        known.metadata = Some(found.clone());
        Ok(found)
    }

    /// Asks the provider for its addresses and keys. Providers differ in whether their URL ends with a slash,
    /// and people often copy the other spelling.
    fn discover(&self) -> Result<CoreProviderMetadata, DiscoveryError<Error>> {
        let send = |request: HttpRequest| self.send(request);
        let issuer = &self.settings.issuer;
        match CoreProviderMetadata::discover(issuer, &send) {
            Err(DiscoveryError::Validation(why)) => {
                let other = match issuer.strip_suffix('/') {
                    Some(shorter) => shorter.to_owned(),
                    None => format!("{}/", issuer.as_str()),
                };
                let other = IssuerUrl::new(other).map_err(|_| DiscoveryError::Validation(why))?;
                CoreProviderMetadata::discover(&other, &send)
            }
            found => found,
        }
    }

    /// Sends a request of `openidconnect`. Must run on a blocking thread of the runtime.
    fn send(&self, request: HttpRequest) -> Result<HttpResponse> {
        let answered = Handle::current().block_on(self.web.fetch(request.map(Bytes::from), ANSWER_WITHIN));
        answered.map(|answer| answer.map(Vec::from))
    }

    fn client(&self, metadata: &CoreProviderMetadata) -> Client {
        let ProviderSettings { client_id, client_secret, redirect, .. } = &self.settings;
        // HTTP Basic is usual unless the provider says something else.
        let methods = metadata.token_endpoint_auth_methods_supported();
        let is_basic = methods.is_none_or(|all| all.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let how = if is_basic { AuthType::BasicAuth } else { AuthType::RequestBody };
        CoreClient::from_provider_metadata(metadata.clone(), client_id.clone(), client_secret.clone())
            .set_redirect_uri(redirect.clone())
            .set_auth_type(how)
    }
}

/// Returns what a provider says about a person, without what no one reads here. That may have any type.
fn needed_claims(content: Vec<u8>) -> Vec<u8> {
    let Ok(mut claims) = serde_json::from_slice::<Map<String, Value>>(&content) else { return content };
    claims.retain(|name, _| ["sub", "email", "email_verified"].contains(&name.as_str()));
    Value::Object(claims).to_string().into_bytes()
}

fn unconfirmed() -> Error {
    Error::denied("the provider did not confirm the log-in")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_answer_of_a_provider_panics() {
        let claims = r#"{"iss":"https://id.example","sub":"7","aud":["larder"],"exp":2000000000,"nonce":"n",
            "iat":"2026-01-01T00:00:00Z","email":"ann@id.example","email_verified":"true","name#de":"Ann"}"#;
        let metadata = r#"{"issuer":"https://id.example","authorization_endpoint":"https://id.example/a",
            "jwks_uri":"https://id.example/k","response_types_supported":["code"],
            "subject_types_supported":["public"],"id_token_signing_alg_values_supported":["RS256"]}"#;
        fuzz(&[claims, metadata], |json| {
            drop(serde_json::from_slice::<CoreProviderMetadata>(json));
            drop(CoreUserInfoClaims::from_json::<Error>(json, None));
            drop(serde_json::from_slice::<Tokens>(json));
        });
    }
}

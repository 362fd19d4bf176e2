//! The pages for logging in through a provider. They work without scripts.
//!
//! A cookie binds each login to its browser, and each login can be completed only once. The browser
//! then gets a new session and is redirected to a path on this server. If the identity is not
//! linked to a user yet, a form asks for an existing user's password. [`crate::request_guard`]
//! rejects cross-site submissions of that form.

use super::provider::{PendingLogin, Provider, ProviderSettings};
use crate::auth::basic::Auth;
use crate::auth::pending_logins::{PendingLogins, new_secret};
use crate::auth::rejection::rejection_response;
use crate::auth::{cookie, form};
use crate::html::{SubmittedForm, field, page};
use crate::proxy::Client;
use crate::proxy::request_client::describe_client;
use crate::request_guard::RequestGuard;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use larder_core::{Error, ErrorKind, Result};
use larder_http::pages::escape_html;
use larder_rest_api::PROVIDER_LOGIN_PATH;
use larder_services::{Caller, Services, VerifiedIdentity};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The callback path to which the provider redirects browsers.
pub const CALLBACK_PATH: &str = "/oidc/callback";
/// The maximum number of concurrent calls to the provider. Each occupies a thread.
const MAX_CONCURRENT_CALLS: usize = 8;
/// How long a login waits for its turn to call the provider.
const CALL_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of the path to redirect to after login. It is limited because anyone can
/// supply a path, and thousands of pending logins may be stored at once.
const MAX_RETURN_PATH_BYTES: usize = 2 << 10;

/// The state for these pages.
#[derive(Clone)]
pub(crate) struct ProviderPages {
    auth: Arc<Auth>,
    guard: Arc<RequestGuard>,
    provider: Arc<Provider>,
    logins: Arc<PendingLogins<BrowserLogin>>,
    call_permits: Arc<Semaphore>,
}

/// A login in progress.
struct BrowserLogin {
    /// The secret in the cookie.
    secret: String,
    /// The path to redirect to after the login.
    return_to: String,
    stage: Stage,
}

enum Stage {
    /// The browser has been redirected to the provider.
    AtProvider(PendingLogin),
    /// The provider has confirmed an identity that is not linked to a user yet.
    Unlinked(VerifiedIdentity),
}

/// The user to link the identity to.
enum LinkTarget {
    /// An existing user who has entered their password.
    Existing(Box<Caller>),
    /// A new user with this name.
    New(String),
}

/// Returns the routes of the pages.
pub fn router(provider: Provider, auth: Arc<Auth>, guard: Arc<RequestGuard>) -> Router {
    let provider = Arc::new(provider);
    let call_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS));
    let pages = ProviderPages {
        auth,
        guard,
        provider,
        logins: Arc::default(),
        call_permits,
    };
    Router::new()
        .route(PROVIDER_LOGIN_PATH, get(start))
        .route(CALLBACK_PATH, get(finish).post(link))
        .with_state(pages)
}

/// Redirects the browser to the provider.
async fn start(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let random = pages.auth.random;
    let (url, pending) = match pages.call(move |provider, _| provider.begin(random)).await {
        Ok(started) => started,
        Err(error) => return pages.failure_page(&error),
    };
    let secret = new_secret(random);
    let cookie = cookie::set_login(Some(&secret), pages.guard.is_secure(client, &headers));
    let login = BrowserLogin {
        secret,
        return_to: return_path(&uri),
        stage: Stage::AtProvider(pending),
    };
    pages.logins.add(login, client.address, Instant::now());
    redirect(&url, [cookie])
}

/// Completes the login of a browser that is returning from the provider.
async fn finish(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let query = uri.query().unwrap_or_default();
    let is_secure = pages.guard.is_secure(client, &headers);
    let secret = cookie::login_secret(&headers, is_secure).unwrap_or_default();
    let state = field(query, "state").unwrap_or_default();

    let matches_request = |login: &BrowserLogin| {
        login.secret == secret
            && matches!(&login.stage, Stage::AtProvider(pending) if pending.state == state)
    };
    let taken = pages.logins.take(Instant::now(), matches_request);
    let Some(BrowserLogin {
        secret,
        return_to,
        stage: Stage::AtProvider(pending),
    }) = taken
    else {
        return expired_page();
    };
    // There is no code if the user declined the login at the provider.
    let Some(code) = field(query, "code") else {
        return expired_page();
    };

    let links_by_email = pages.provider.settings.links_by_email;
    let client_info = describe_client(client.address, &headers);
    let earlier_cookie = cookie::secret(&headers, is_secure).map(str::to_owned);
    let identify = move |provider: &Provider, services: &Services| {
        let identity = provider.identity(&code, &pending)?;
        let identity = VerifiedIdentity {
            client: Some(client_info),
            ..identity
        };
        let session = start_session(services, &identity, links_by_email, earlier_cookie)?;
        Ok((identity, session))
    };

    match pages.call(identify).await {
        Ok((_, Some(session))) => pages.complete_login(&return_to, &session, is_secure),
        // The identity is not linked to a user yet, so keep the login pending and ask for one.
        Ok((identity, None)) => {
            let no_problem = "";
            let response = pages.link_page(StatusCode::OK, &identity, no_problem);
            let login = BrowserLogin {
                secret,
                return_to,
                stage: Stage::Unlinked(identity),
            };
            pages.logins.add(login, client.address, Instant::now());
            response
        }
        Err(error) => pages.failure_page(&error),
    }
}

/// Links the browser's identity to the user whose name and password were submitted, or to a new
/// user, and logs that user in.
async fn link(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let is_secure = pages.guard.is_secure(client, &parts.headers);
    let secret = cookie::login_secret(&parts.headers, is_secure)
        .unwrap_or_default()
        .to_owned();
    let matches_browser = |login: &mut BrowserLogin| match &login.stage {
        Stage::Unlinked(identity) if login.secret == secret => {
            Some((identity.clone(), login.return_to.clone()))
        }
        _ => None,
    };
    let Some((identity, return_to)) = pages.logins.find(Instant::now(), matches_browser) else {
        return expired_page();
    };
    let Some(submitted) = SubmittedForm::read(body).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };

    let link_target = match submitted.field("name") {
        Some(name) if pages.provider.settings.allows_sign_up => LinkTarget::New(name),
        _ => {
            let login = form::parse_login(&submitted);
            let result = pages
                .auth
                .log_in(login, &parts.headers, client.address)
                .await;
            match result {
                Ok(caller) => {
                    let client_info = describe_client(client.address, &parts.headers);
                    LinkTarget::Existing(Box::new(Caller {
                        client: Some(client_info),
                        ..caller
                    }))
                }
                Err(rejection) => {
                    return match form::problem(&rejection) {
                        Some(problem) => pages.link_page(StatusCode::FORBIDDEN, &identity, problem),
                        None => rejection_response(&rejection),
                    };
                }
            }
        }
    };

    let linked_identity = identity.clone();
    let earlier_cookie = cookie::secret(&parts.headers, is_secure).map(str::to_owned);
    let link_and_log_in = move |_: &Provider, services: &Services| {
        match &link_target {
            LinkTarget::Existing(caller) => {
                services.logins().link_identity(caller, &linked_identity)?
            }
            LinkTarget::New(name) => services
                .logins()
                .sign_up_with_identity(&linked_identity, name)?,
        }
        let links_by_email = false;
        start_session(services, &linked_identity, links_by_email, earlier_cookie)
    };

    match pages.call(link_and_log_in).await {
        Ok(Some(session)) => {
            // Remove the pending login, so that it cannot be completed again.
            pages
                .logins
                .take(Instant::now(), |login| login.secret == secret);
            pages.complete_login(&return_to, &session, is_secure)
        }
        Ok(None) => expired_page(),
        Err(error) => pages.link_page(
            StatusCode::CONFLICT,
            &identity,
            &escape_html(error.message()),
        ),
    }
}

impl ProviderPages {
    /// Runs a blocking call that may contact the provider.
    ///
    /// # Errors
    /// `Unavailable` if too many calls are in progress; errors from `call`.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Provider, &Services) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = tokio::time::timeout(
            CALL_QUEUE_TIMEOUT,
            self.call_permits.clone().acquire_owned(),
        )
        .await;
        let Ok(Ok(permit)) = permit else {
            return Err(Error::unavailable(
                "too many people are logging in right now",
            ));
        };
        let provider = self.provider.clone();
        let services = self.auth.services().clone();
        let called = tokio::task::spawn_blocking(move || {
            // The blocking task holds the permit, because it keeps running even if the client
            // disconnects.
            let _permit = permit;
            call(&provider, &services)
        });
        called
            .await
            .unwrap_or_else(|_| Err(Error::internal("login through the provider failed")))
    }

    /// Sets the session cookie and redirects the browser to a path on this server.
    fn complete_login(&self, return_to: &str, session: &str, is_secure: bool) -> Response {
        let cookies = [
            cookie::set(Some(session), is_secure),
            cookie::set_login(None, is_secure),
        ];
        redirect(&self.auth.services().url_for(return_to), cookies)
    }

    /// Shows the form that links an identity to a user. Untrusted text in `problem` must be
    /// escaped.
    fn link_page(
        &self,
        status: StatusCode,
        identity: &VerifiedIdentity,
        problem: &str,
    ) -> Response {
        let ProviderSettings {
            label,
            allows_sign_up,
            ..
        } = &self.provider.settings;
        let [label, name] = [label, &identity.label].map(|text| escape_html(text));
        let sign_up = if *allows_sign_up {
            include_str!("sign_up.html")
        } else {
            ""
        };

        let content = format!(
            "<h1>Link {label} to your account here</h1>\n{}<p>{label} knows you as \
             <code>{name}</code>, which is not linked to a user on this server yet. Enter your \
             name and password for this server once. After that, you can log in with just \
             {label}.</p>\n{}{sign_up}",
            form::alert(problem),
            form::html("Link and log in"),
        );
        page(status, &content)
    }

    /// Shows why a login failed, and logs the details.
    fn failure_page(&self, error: &Error) -> Response {
        let provider = &self.provider.settings.label;
        tracing::warn!(%error, provider, "login failed");
        let is_denied = error.kind() == ErrorKind::Denied;
        let status = if is_denied {
            StatusCode::FORBIDDEN
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        let problem = form::alert(&escape_html(error.message()));
        page(
            status,
            &format!("<h1>Login failed</h1>\n{problem}<p>Go back and try again.</p>\n"),
        )
    }
}

/// Starts a session in place of the one that the browser had, and returns its cookie secret. Returns
/// `None` if the identity is not linked to a user.
fn start_session(
    services: &Services,
    identity: &VerifiedIdentity,
    links_by_email: bool,
    earlier_cookie: Option<String>,
) -> Result<Option<String>> {
    let logins = services.logins();
    let Some((mut session, secret)) = logins.log_in_with_identity(identity, links_by_email)? else {
        return Ok(None);
    };
    if let Some(earlier) = earlier_cookie {
        logins.replace_session(&earlier, &mut session)?;
    }
    Ok(Some(secret))
}

/// Returns the path to redirect to after login. It is appended to this server's URL, so it cannot
/// point to another site.
fn return_path(start: &Uri) -> String {
    let return_to = field(start.query().unwrap_or_default(), "to");
    let is_path = |return_to: &String| {
        return_to.starts_with('/') && return_to.parse::<PathAndQuery>().is_ok()
    };
    return_to
        .filter(|return_to| return_to.len() <= MAX_RETURN_PATH_BYTES && is_path(return_to))
        .unwrap_or_else(|| "/".to_owned())
}

/// Returns a redirect that sets cookies.
fn redirect<const N: usize>(url: &str, cookies: [HeaderValue; N]) -> Response {
    let url = HeaderValue::try_from(url).unwrap_or(HeaderValue::from_static("/"));
    let fixed = [
        (header::LOCATION, url),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    let mut response = (StatusCode::SEE_OTHER, fixed).into_response();
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

fn expired_page() -> Response {
    let content =
        "<h1>This login has expired</h1>\n<p>Start again from the page you came from.</p>\n";
    page(StatusCode::BAD_REQUEST, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_redirects_only_to_this_server() {
        let return_path = |return_to: &str| {
            return_path(
                &format!("/oidc/start?to={return_to}")
                    .parse()
                    .expect("the URL is valid"),
            )
        };
        assert_eq!(return_path("/dav/home/a%2520b?x"), "/dav/home/a%20b?x");
        assert_eq!(
            return_path(&"/x".repeat(MAX_RETURN_PATH_BYTES)),
            "/",
            "an overlong target is ignored"
        );
        for foreign in [
            "",
            "https://evil.example",
            "//evil.example",
            "/%5Cevil.example",
            "@evil.example",
        ] {
            let url: Uri = format!("https://drive.example{}", return_path(foreign))
                .parse()
                .expect("the URL is valid");
            assert_eq!(
                url.authority().map(|host| host.as_str()),
                Some("drive.example"),
                "{foreign}"
            );
        }
    }
}

//! The pages of log-ins with a provider. They work without scripts.
//!
//! A cookie binds each log-in to its browser, and each works once. Afterwards, the browser gets a new
//! session, and goes to a path of this server. If no user is linked to the identity yet, a form asks for the
//! password of one. [`crate::browser`] refuses that form if another site sends it.

use super::provider::{PendingLogIn, Provider, ProviderSettings};
use crate::auth::basic::Auth;
use crate::auth::pending_log_ins::{PendingLogIns, new_secret};
use crate::auth::refusal::refused;
use crate::auth::{cookie, form};
use crate::browser::RequestGuard;
use crate::html::{SentForm, field, page};
use crate::proxy::Client;
use crate::proxy::request_client::described;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use larder_core::{Error, ErrorKind, Result};
use larder_pages::escaped;
use larder_rest::PROVIDER_LOG_IN;
use larder_team::{Caller, ConfirmedIdentity, Team};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The path at which browsers come back from the provider.
pub const RETURN: &str = "/oidc/callback";
/// Calls of the provider at the same time. Each occupies a thread.
const CALLS_AT_A_TIME: usize = 8;
/// The most time that a log-in waits for one of them.
const CALL_WAIT: Duration = Duration::from_secs(10);
/// The longest path to which a browser goes after its log-in. Strangers choose it, and thousands may be kept.
const TARGET_MAX_BYTES: usize = 2 << 10;

/// The service for these pages.
#[derive(Clone)]
pub(crate) struct ProviderPages {
    auth: Arc<Auth>,
    guard: Arc<RequestGuard>,
    provider: Arc<Provider>,
    log_ins: Arc<PendingLogIns<LogIn>>,
    calls: Arc<Semaphore>,
}

/// A log-in of a browser.
struct LogIn {
    /// The secret in the cookie.
    secret: String,
    /// The path to which the browser goes at the end.
    to: String,
    stage: Stage,
}

enum Stage {
    /// The browser is at the provider.
    Away(PendingLogIn),
    /// The provider has confirmed an identity that is linked to no user yet.
    Unlinked(ConfirmedIdentity),
}

/// The user whose identity it becomes.
enum Owner {
    /// A user who has sent the password.
    Known(Box<Caller>),
    /// A new user with this name.
    New(String),
}

/// Returns the routes of the pages.
pub fn router(provider: Provider, auth: Arc<Auth>, guard: Arc<RequestGuard>) -> Router {
    let provider = Arc::new(provider);
    let calls = Arc::new(Semaphore::new(CALLS_AT_A_TIME));
    let pages = ProviderPages { auth, guard, provider, log_ins: Arc::default(), calls };
    Router::new().route(PROVIDER_LOG_IN, get(start)).route(RETURN, get(finish).post(link)).with_state(pages)
}

/// Sends a browser to the provider.
async fn start(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let random = pages.auth.random;
    let (address, begun) = match pages.call(move |provider, _| provider.begin(random)).await {
        Ok(begun) => begun,
        Err(error) => return pages.failed(&error),
    };
    let secret = new_secret(random);
    let cookie = cookie::set_log_in(Some(&secret), pages.guard.is_secure(client, &headers));
    let log_in = LogIn { secret, to: target(&uri), stage: Stage::Away(begun) };
    pages.log_ins.add(log_in, client.address, Instant::now());
    redirect(&address, [cookie])
}

/// Logs a browser in that comes back from the provider.
async fn finish(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let query = uri.query().unwrap_or_default();
    let is_secure = pages.guard.is_secure(client, &headers);
    let secret = cookie::log_in_secret(&headers, is_secure).unwrap_or_default();
    let state = field(query, "state").unwrap_or_default();
    let is_own = |log_in: &LogIn| {
        log_in.secret == secret && matches!(&log_in.stage, Stage::Away(begun) if begun.state == state)
    };
    let taken = pages.log_ins.take(Instant::now(), is_own);
    let Some(LogIn { secret, to, stage: Stage::Away(begun) }) = taken else { return ended() };
    // Without a code, the user has refused the log-in there.
    let Some(code) = field(query, "code") else { return ended() };
    let links_by_email = pages.provider.settings.links_by_email;
    let sender = described(client.address, &headers);
    let identify = move |provider: &Provider, team: &Team| {
        let identity = provider.identity(&code, &begun)?;
        let identity = ConfirmedIdentity { client: Some(sender), ..identity };
        let session = team.logins().begin_session_with(&identity, links_by_email)?;
        Ok((identity, session))
    };
    match pages.call(identify).await {
        Ok((_, Some((_, session)))) => pages.enter(&to, &session, is_secure),
        Ok((identity, None)) => {
            let shown = pages.ask_for_user(StatusCode::OK, &identity, "");
            let log_in = LogIn { secret, to, stage: Stage::Unlinked(identity) };
            pages.log_ins.add(log_in, client.address, Instant::now());
            shown
        }
        Err(error) => pages.failed(&error),
    }
}

/// Links the identity of a browser to the user whose name and password it sends, or to a new user, and logs
/// that user in.
async fn link(
    State(pages): State<ProviderPages>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let is_secure = pages.guard.is_secure(client, &head.headers);
    let secret = cookie::log_in_secret(&head.headers, is_secure).unwrap_or_default().to_owned();
    let of_browser = |log_in: &mut LogIn| match &log_in.stage {
        Stage::Unlinked(identity) if log_in.secret == secret => Some((identity.clone(), log_in.to.clone())),
        _ => None,
    };
    let Some((identity, to)) = pages.log_ins.find(Instant::now(), of_browser) else { return ended() };
    let Some(sent) = SentForm::read(body).await else { return StatusCode::BAD_REQUEST.into_response() };
    let name = sent.field("name").filter(|_| pages.provider.settings.allows_sign_up);
    let owner = match name {
        Some(name) => Owner::New(name),
        None => match pages.auth.log_in(form::log_in(&sent), &head.headers, client.address).await {
            Ok(caller) => {
                let sender = described(client.address, &head.headers);
                Owner::Known(Box::new(Caller { client: Some(sender), ..caller }))
            }
            Err(refusal) => {
                let ask = |problem| pages.ask_for_user(StatusCode::FORBIDDEN, &identity, problem);
                return form::problem(&refusal).map_or_else(|| refused(&refusal), ask);
            }
        },
    };
    let same = identity.clone();
    let enter = move |_: &Provider, team: &Team| {
        match &owner {
            Owner::Known(by) => team.logins().link_identity(by, &same)?,
            Owner::New(name) => team.logins().sign_up_with(&same, name)?,
        }
        team.logins().begin_session_with(&same, false)
    };
    match pages.call(enter).await {
        Ok(Some((_, session))) => {
            pages.log_ins.take(Instant::now(), |log_in| log_in.secret == secret);
            pages.enter(&to, &session, is_secure)
        }
        Ok(None) => ended(),
        Err(error) => pages.ask_for_user(StatusCode::CONFLICT, &identity, &escaped(error.what())),
    }
}

impl ProviderPages {
    /// Runs a call that may ask the provider, which blocks.
    ///
    /// # Errors
    /// `Unavailable` if too many calls run; errors of `call`.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Provider, &Team) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let busy = || Error::unavailable("too many people log in at this moment");
        let turn = tokio::time::timeout(CALL_WAIT, self.calls.clone().acquire_owned()).await;
        let turn = turn.map_err(|_| busy())?.map_err(|_| busy())?;
        let provider = self.provider.clone();
        let team = self.auth.team().clone();
        let called = tokio::task::spawn_blocking(move || {
            // The permit belongs to the call, which goes on even if the client leaves.
            let _turn = turn;
            call(&provider, &team)
        });
        called.await.unwrap_or_else(|_| Err(Error::internal("a log-in with the provider failed")))
    }

    /// Sends a browser that is logged in to a path of this server.
    fn enter(&self, to: &str, session: &str, is_secure: bool) -> Response {
        let cookies = [cookie::set(Some(session), is_secure), cookie::set_log_in(None, is_secure)];
        redirect(&self.auth.team().link(to), cookies)
    }

    /// Shows the form that links an identity to a user. Text of others in `problem` must be escaped.
    fn ask_for_user(&self, status: StatusCode, identity: &ConfirmedIdentity, problem: &str) -> Response {
        let ProviderSettings { label, allows_sign_up, .. } = &self.provider.settings;
        let [label, name] = [label, &identity.label].map(|text| escaped(text));
        let sign_up = if *allows_sign_up { include_str!("sign_up.html") } else { "" };
        let content = format!(
            "<h1>Link {label} to your account here</h1>\n{}<p>{label} knows you as <code>{name}</code>. No \
             user of this server is linked to that yet. Send your name and password for this server once. \
             From then on, you can log in with {label} alone.</p>\n{}{sign_up}",
            form::alert(problem),
            form::html("Link and log in"),
        );
        page(status, &content)
    }

    /// Says why a log-in failed. The log has the details.
    fn failed(&self, error: &Error) -> Response {
        let provider = &self.provider.settings.label;
        tracing::warn!(%error, provider, "log-in failed");
        let is_denied = error.kind() == ErrorKind::Denied;
        let status = if is_denied { StatusCode::FORBIDDEN } else { StatusCode::SERVICE_UNAVAILABLE };
        let problem = form::alert(&escaped(error.what()));
        page(status, &format!("<h1>The log-in failed</h1>\n{problem}<p>Go back, and try again.</p>\n"))
    }
}

/// Returns the path to which a browser goes after its log-in. It follows the URL of this server, so it cannot
/// lead to another site.
fn target(start: &Uri) -> String {
    let to = field(start.query().unwrap_or_default(), "to");
    let is_path = |to: &String| to.starts_with('/') && to.parse::<PathAndQuery>().is_ok();
    to.filter(|to| to.len() <= TARGET_MAX_BYTES && is_path(to)).unwrap_or_else(|| "/".to_owned())
}

/// Returns a redirection that sets cookies.
fn redirect<const N: usize>(address: &str, cookies: [HeaderValue; N]) -> Response {
    let address = HeaderValue::try_from(address).unwrap_or(HeaderValue::from_static("/"));
    let fixed = [(header::LOCATION, address), (header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    let mut response = (StatusCode::SEE_OTHER, fixed).into_response();
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

fn ended() -> Response {
    let content = "<h1>This log-in has ended</h1>\n<p>Begin again on the page from which you came.</p>\n";
    page(StatusCode::BAD_REQUEST, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_in_ends_on_this_server() {
        let target = |to: &str| target(&format!("/oidc/start?to={to}").parse().expect("the URL is valid"));
        assert_eq!(target("/dav/home/a%2520b?x"), "/dav/home/a%20b?x");
        assert_eq!(target(&"/x".repeat(TARGET_MAX_BYTES)), "/", "it takes too much memory");
        for foreign in ["", "https://evil.example", "//evil.example", "/%5Cevil.example", "@evil.example"] {
            let url: Uri =
                format!("https://drive.example{}", target(foreign)).parse().expect("the URL is valid");
            assert_eq!(url.authority().map(|host| host.as_str()), Some("drive.example"), "{foreign}");
        }
    }
}

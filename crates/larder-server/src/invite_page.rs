//! The page of an invitation: describes it, and lets people sign up, or join with their account. Then the web
//! app shows them the project.
//!
//! It works without scripts, and only translates: the REST API decides everything. [`super::browser`]
//! refuses its forms if another site sends them.

use super::auth::basic::Auth;
use super::auth::refusal::refused;
use super::auth::{cookie, form};
use super::browser::RequestGuard;
use super::html::{SentForm, page};
use super::proxy::Client;
use super::proxy::request_client::described;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::request::Builder;
use http::{Request, StatusCode, Uri, header};
use http_body_util::BodyExt;
use larder_api::{AuthError, SessionCookie, UnknownClient};
use larder_core::percent::encoded;
use larder_pages::escaped;
use larder_rest::{LogIn, Rest};
use larder_team::{Caller, OPERATOR};
use serde_json::{Value, json};
use std::sync::Arc;

/// The service for these pages.
#[derive(Clone)]
pub struct InvitePages {
    /// Checks the passwords of users who join with their account.
    pub auth: Arc<Auth>,
    /// Has the calls about invitations.
    pub rest: Rest,
    /// Knows if a request came by HTTPS.
    pub guard: Arc<RequestGuard>,
}

/// Returns the route of the pages.
pub fn router(pages: InvitePages) -> Router {
    Router::new().route("/invite/{token}", get(show).post(accept)).with_state(pages)
}

async fn show(State(pages): State<InvitePages>, uri: Uri) -> Response {
    shown(&pages.invitation(&uri).await, None)
}

/// Adds a new user if the form has a name. Otherwise, the user joins whose credentials it has. Both are then
/// logged in, and see the files of the project.
async fn accept(
    State(pages): State<InvitePages>,
    Extension(client): Extension<Client>,
    request: Request<Body>,
) -> Response {
    let (head, body) = request.into_parts();
    let invitation = pages.invitation(&head.uri).await;
    if invitation.status != StatusCode::OK {
        return shown(&invitation, None);
    }
    let Some(form) = SentForm::read(body).await else { return StatusCode::BAD_REQUEST.into_response() };
    let sender = described(client.address, &head.headers);
    let log_in = |sent| pages.auth.log_in(sent, &head.headers, client.address);
    let mut account = String::new();
    let mut who = Err(AuthError::Unknown);
    let name = form.field("name");
    if name.is_some() {
        account = json!({ "name": name, "password": form.field("password") }).to_string();
    } else {
        match log_in(form::log_in(&form)).await {
            Ok(caller) => who = Ok(Caller { client: Some(sender.clone()), ..caller }),
            Err(refusal) => {
                let again = |problem| shown(&invitation, Some(&Answer::refused(problem)));
                return form::problem(&refusal).map_or_else(|| refused(&refusal), again);
            }
        }
    }
    let call = Request::post(path_of_call(&head.uri, "/accept"));
    let accepted = pages.ask(call.extension(UnknownClient(sender)), account, who.clone()).await;
    if accepted.status != StatusCode::CREATED {
        return shown(&invitation, Some(&accepted));
    }
    if let Some(user) = name {
        who = log_in(LogIn { user, ..form::log_in(&form) }).await.map_err(|_| AuthError::Unknown);
    }
    let begun = pages.ask(Request::post("/api/auth/login"), "{}".to_owned(), who).await;
    let is_secure = pages.guard.is_secure(client, &head.headers);
    let project = accepted.value["name"].as_str().unwrap_or_default();
    let mut response =
        (StatusCode::SEE_OTHER, [(header::LOCATION, format!("../p/{}?welcome", encoded(project)))])
            .into_response();
    // Without a session, the app asks for the password.
    if let Some(session) = begun.session {
        response.headers_mut().insert(header::SET_COOKIE, cookie::set(Some(&session), is_secure));
    }
    response
}

impl InvitePages {
    /// Requests the description of the invitation.
    async fn invitation(&self, page: &Uri) -> Answer {
        self.ask(Request::get(path_of_call(page, "")), String::new(), Err(AuthError::Unknown)).await
    }

    /// Makes a call of the REST API.
    async fn ask(&self, call: Builder, body: String, who: Result<Caller, AuthError>) -> Answer {
        let call = call.header(header::CONTENT_TYPE, "application/json").body(Body::from(body));
        let call = call.expect("the path is made of parts of a valid one");
        let response = self.rest.handle(call.map(larder_api::incoming), who).await;
        let status = response.status();
        let session = response.extensions().get::<SessionCookie>().and_then(|cookie| cookie.0.clone());
        let text = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        Answer { status, value: serde_json::from_slice(&text).unwrap_or_default(), session }
    }
}

/// An answer of the REST API.
struct Answer {
    status: StatusCode,
    value: Value,
    /// The secret of a session that began.
    session: Option<String>,
}

impl Answer {
    /// Returns the answer to a user with wrong credentials. It is not 401: the browser would ask for a
    /// password itself.
    fn refused(what: &str) -> Self {
        Self { status: StatusCode::FORBIDDEN, value: json!({ "what": what }), session: None }
    }

    /// Returns a field, escaped for a page.
    fn text(&self, field: &str) -> String {
        escaped(self.value[field].as_str().unwrap_or_default())
    }

    /// Returns the permissions of the role in the answer.
    fn abilities(&self) -> &'static str {
        match self.value["role"].as_str() {
            Some("owner") => "read and change files, and manage the project",
            Some("editor") => "read and change files",
            _ => "read files",
        }
    }
}

/// Shows an invitation with its forms, and why it could not be accepted, if that was tried.
fn shown(invitation: &Answer, refusal: Option<&Answer>) -> Response {
    let problem = |answer: &Answer| format!("<p role=\"alert\">Error: {}</p>\n", answer.text("what"));
    if invitation.status != StatusCode::OK {
        let joined = "<p>If you have joined with it, <a href=\"../\">open the files</a>.</p>\n";
        return page(invitation.status, &format!("<h1>Invitation</h1>\n{}{joined}", problem(invitation)));
    }
    let [project, by, end] = ["project", "by", "expires"].map(|field| invitation.text(field));
    let by = if by == OPERATOR { "The operator of this server" } else { by.as_str() };
    let day = end.split('T').next().unwrap_or_default();
    let abilities = invitation.abilities();
    let content = format!(
        "<h1>{by} invites you to {project}</h1>\n<p>You can {abilities} there. The invitation ends on \
         {day}.</p>\n{}{}{}",
        refusal.map(problem).unwrap_or_default(),
        include_str!("invite.html"),
        form::html("Log in and join"),
    );
    page(refusal.map_or(StatusCode::OK, |refusal| refusal.status), &content)
}

/// Returns the path of a call about the invitation of a page.
fn path_of_call(page: &Uri, action: &str) -> String {
    let token = page.path().rsplit('/').next().unwrap_or_default();
    format!("/api/invites/{token}{action}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;

    /// Returns the text of a page.
    fn text(response: Response) -> String {
        let body = to_bytes(response.into_body(), usize::MAX);
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        let page = runtime.block_on(body).expect("the whole body arrives");
        String::from_utf8_lossy(&page).into_owned()
    }

    #[test]
    fn names_are_never_markup() {
        let value = json!({ "project": "<script>", "by": "\"eve\"", "expires": "2026-12-20T18:00:00Z" });
        let invitation = Answer { status: StatusCode::OK, value, session: None };
        let refusal = Answer { status: StatusCode::CONFLICT, ..Answer::refused("<b>") };
        let response = shown(&invitation, Some(&refusal));
        assert_eq!(response.status(), StatusCode::CONFLICT);
        let page = text(response);
        for shown in ["&lt;script&gt;", "&quot;eve&quot;", "&lt;b&gt;"] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
        assert!(!page.contains("<script") && !page.contains("<b>"), "{page}");
    }
}

//! The invitation page. It describes the invitation, lets people sign up or join with an existing
//! account, and then redirects them to the project in the web app.
//!
//! Browsers that run scripts get the web app instead. In both cases, the REST API makes all
//! decisions. [`super::request_guard`] rejects cross-site submissions of its forms.

use super::auth::basic::Auth;
use super::auth::rejection::rejection_response;
use super::auth::{cookie, form};
use super::guest_page::GuestPage;
use super::html::{SubmittedForm, page};
use super::proxy::Client;
use super::proxy::request_client::describe_client;
use super::request_guard::RequestGuard;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use http::request::Builder;
use http::{Request, StatusCode, Uri, header};
use http_body_util::BodyExt;
use larder_api_common::{AuthError, SessionCookie, UnauthenticatedClient};
use larder_core::percent::encoded;
use larder_http::pages::escape_html;
use larder_rest_api::{Login, Rest};
use larder_services::{Caller, OPERATOR};
use serde_json::{Value, json};
use std::sync::Arc;

/// The state for the invitation pages.
#[derive(Clone)]
pub struct InvitePages {
    /// Checks the passwords of users who join with their account.
    pub auth: Arc<Auth>,
    /// The REST API, which implements invitations.
    pub rest: Rest,
    /// Determines whether a request came over HTTPS.
    pub guard: Arc<RequestGuard>,
}

/// Returns the route of the pages.
pub fn router(pages: InvitePages) -> Router {
    Router::new()
        .route("/invite/{token}", get(show).post(accept))
        .with_state(pages)
}

async fn show(State(pages): State<InvitePages>, request: Request<Body>) -> Response {
    let page = GuestPage::requested_by(&request);
    let (parts, _) = request.into_parts();
    page.render(render(&pages.invitation(&parts.uri).await, None))
}

/// Accepts an invitation. If the form has a `name` field, a new user is created. Otherwise the user
/// whose credentials are in the form joins. Either way, the user is then logged in and redirected
/// to the project.
async fn accept(
    State(pages): State<InvitePages>,
    Extension(client): Extension<Client>,
    request: Request<Body>,
) -> Response {
    let (parts, body) = request.into_parts();
    let invitation = pages.invitation(&parts.uri).await;
    if invitation.status != StatusCode::OK {
        return render(&invitation, None);
    }
    let Some(form) = SubmittedForm::read(body).await else {
        return StatusCode::BAD_REQUEST.into_response();
    };

    let client_info = describe_client(client.address, &parts.headers);
    let log_in = |login| pages.auth.log_in(login, &parts.headers, client.address);
    let new_user = form.field("name");
    let (new_account_json, mut auth_result) = if new_user.is_some() {
        let account = json!({
            "name": new_user,
            "display_name": form.field("display_name"),
            "password": form.field("password"),
        });
        // The account does not exist yet, so the call is anonymous.
        (account.to_string(), Err(AuthError::Unknown))
    } else {
        let mut caller = match log_in(form::parse_login(&form)).await {
            Ok(caller) => caller,
            Err(rejection) => {
                let Some(problem) = form::problem(&rejection) else {
                    return rejection_response(&rejection);
                };
                return render(&invitation, Some((&ApiResponse::rejected(problem), &form)));
            }
        };
        caller.client = Some(client_info.clone());
        (String::new(), Ok(caller))
    };

    let call = Request::post(api_path(&parts.uri, "/accept"));
    let accepted = pages
        .call_api(
            call.extension(UnauthenticatedClient(client_info)),
            new_account_json,
            auth_result.clone(),
        )
        .await;
    if accepted.status != StatusCode::CREATED {
        return render(&invitation, Some((&accepted, &form)));
    }

    // A new user's account exists only now, so authenticate it before starting the session.
    if let Some(user) = new_user {
        let login = Login {
            user,
            ..form::parse_login(&form)
        };
        auth_result = log_in(login).await.map_err(|_| AuthError::Unknown);
    }
    let login_response = pages
        .call_api(
            Request::post("/api/auth/login"),
            "{}".to_owned(),
            auth_result,
        )
        .await;

    let is_secure = pages.guard.is_secure(client, &parts.headers);
    let project = accepted.body["name"].as_str().unwrap_or_default();
    let location = format!("../p/{}?welcome", encoded(project));
    let mut response = (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response();
    // If no session could be started, the web app will ask for the password.
    if let Some(session) = login_response.session_secret {
        response
            .headers_mut()
            .insert(header::SET_COOKIE, cookie::set(Some(&session), is_secure));
    }
    response
}

impl InvitePages {
    /// Requests the description of the invitation.
    async fn invitation(&self, page: &Uri) -> ApiResponse {
        self.call_api(
            Request::get(api_path(page, "")),
            String::new(),
            Err(AuthError::Unknown),
        )
        .await
    }

    /// Calls the REST API. An anonymous call passes `Err(AuthError::Unknown)` as its caller.
    async fn call_api(
        &self,
        call: Builder,
        body: String,
        caller: Result<Caller, AuthError>,
    ) -> ApiResponse {
        let call = call
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body));
        let call = call.expect("the path is built from a valid path");
        let response = self
            .rest
            .handle(call.map(larder_api_common::incoming), caller)
            .await;

        let status = response.status();
        let session_secret = response
            .extensions()
            .get::<SessionCookie>()
            .and_then(|cookie| cookie.0.clone());
        let text = response
            .into_body()
            .collect()
            .await
            .map(|body| body.to_bytes())
            .unwrap_or_default();
        ApiResponse {
            status,
            body: serde_json::from_slice(&text).unwrap_or_default(),
            session_secret,
        }
    }
}

/// A response from the REST API.
struct ApiResponse {
    status: StatusCode,
    body: Value,
    /// The secret of the session that the call started, if any.
    session_secret: Option<String>,
}

impl ApiResponse {
    /// Returns the response for wrong credentials. It uses 403, because a 401 would make the
    /// browser show its own password prompt.
    fn rejected(message: &str) -> Self {
        Self {
            status: StatusCode::FORBIDDEN,
            body: json!({ "detail": message }),
            session_secret: None,
        }
    }

    /// Returns a field, escaped for a page.
    fn text(&self, field: &str) -> String {
        escape_html(self.body[field].as_str().unwrap_or_default())
    }

    /// Describes what the role in the response allows.
    fn permissions(&self) -> &'static str {
        match self.body["role"].as_str() {
            Some("owner") => "read and change files, and manage the project",
            Some("editor") => "read and change files",
            _ => "read files",
        }
    }
}

/// Renders an invitation and its forms, with the error and the names from a failed attempt, if any.
fn render(invitation: &ApiResponse, attempt: Option<(&ApiResponse, &SubmittedForm)>) -> Response {
    let (rejection, form) = attempt.unzip();
    let entered = |field| escape_html(&form.and_then(|form| form.field(field)).unwrap_or_default());
    let problem = |response: &ApiResponse| {
        format!("<p role=\"alert\">Error: {}</p>\n", response.text("detail"))
    };

    if invitation.status != StatusCode::OK {
        let already_joined_hint =
            "<p>If you have already joined, <a href=\"../\">open the files</a>.</p>\n";
        return page(
            invitation.status,
            &format!(
                "<h1>Invitation</h1>\n{}{already_joined_hint}",
                problem(invitation)
            ),
        );
    }

    let [project, inviter, expires] =
        ["project", "by", "expires"].map(|field| invitation.text(field));
    let greeting = if inviter == OPERATOR {
        "You are invited".to_owned()
    } else {
        format!("{inviter} invites you")
    };
    let sign_up = format!(
        include_str!("invite.html"),
        display_name = entered("display_name"),
        name = entered("name")
    );

    let day = expires.split('T').next().unwrap_or_default();
    let permissions = invitation.permissions();
    let content = format!(
        "<h1>{greeting} to {project}</h1>\n<p>You can {permissions} there. The invitation \
         expires on {day}.</p>\n{}{sign_up}{}",
        rejection.map(problem).unwrap_or_default(),
        form::html("Log in and join"),
    );
    page(
        rejection.map_or(StatusCode::OK, |rejection| rejection.status),
        &content,
    )
}

/// Returns the API path for `action` on the invitation in the page's URL.
fn api_path(page: &Uri, action: &str) -> String {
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
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("the runtime starts");
        let page = runtime.block_on(body).expect("the whole body arrives");
        String::from_utf8_lossy(&page).into_owned()
    }

    #[test]
    fn names_are_html_escaped() {
        let body =
            json!({ "project": "<script>", "by": "\"eve\"", "expires": "2026-12-20T18:00:00Z" });
        let invitation = ApiResponse {
            status: StatusCode::OK,
            body,
            session_secret: None,
        };
        let rejection = ApiResponse {
            status: StatusCode::CONFLICT,
            ..ApiResponse::rejected("<b>")
        };
        let form = SubmittedForm("display_name=Oma+%22Erna%22".to_owned());
        let response = render(&invitation, Some((&rejection, &form)));
        assert_eq!(response.status(), StatusCode::CONFLICT);
        let page = text(response);
        for expected in [
            "&lt;script&gt;",
            "&quot;eve&quot;",
            "&lt;b&gt;",
            "Oma &quot;Erna&quot;",
        ] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert!(!page.contains("<script") && !page.contains("<b>"), "{page}");
    }
}

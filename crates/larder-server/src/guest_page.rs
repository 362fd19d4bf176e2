//! Chooses between the web app and the plain page for share links and invitations.
//!
//! Handlers always produce the plain page, so that both forms have the same status. A browser gets
//! the app in its place, and the app's HTML sends browsers without scripts back to the plain page.

use crate::file_content::{PROBLEM_JSON, accepts, error_as_problem};
use crate::web_app;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use larder_http::pages::PageKind;
use larder_system::base_path::BasePath;

/// Replaces the app's `noscript` text. The link is for browsers that ignore the refresh.
const FALLBACK: &str = "<meta http-equiv=\"refresh\" content=\"0; url=?plain\">\
    <a href=\"?plain\">Continue without JavaScript</a>";

/// The form of a page that a client gets.
pub(crate) enum GuestPage {
    App {
        base_path: String,
    },
    Plain,
    /// The app is fetching a file, and needs errors as problem documents in order to translate
    /// them.
    Content,
}

impl GuestPage {
    /// Returns `App` if a browser is navigating to the page, unless the query starts with `plain`.
    pub(crate) fn requested_by<B>(request: &Request<B>) -> Self {
        let wants_plain = request
            .uri()
            .query()
            .is_some_and(|query| query.starts_with("plain"));
        if request.method().is_safe()
            && names_html(request.headers(), header::ACCEPT)
            && !wants_plain
        {
            Self::App {
                base_path: BasePath::from_request(request.extensions()).to_owned(),
            }
        } else if accepts(request.headers(), PROBLEM_JSON) {
            Self::Content
        } else {
            Self::Plain
        }
    }

    /// Converts a plain page to this form. Other responses, including shared HTML files, are left
    /// unchanged.
    pub(crate) fn render(self, mut response: Response) -> Response {
        if let Self::Content = self {
            return error_as_problem(response);
        }

        let headers = response.headers();
        let is_page = names_html(headers, header::CONTENT_TYPE)
            && !headers.contains_key(header::CONTENT_DISPOSITION);
        if !is_page {
            return response;
        }

        if let Self::App { base_path } = self {
            let mut page = web_app::page(&base_path);
            if let Some(start) = page.find("<noscript>")
                && let Some(end) = page.find("</noscript>")
            {
                page.replace_range(start..end, &format!("<noscript>{FALLBACK}"));
            }
            let cookie = response.headers().get(header::SET_COOKIE).cloned();
            response = (response.status(), PageKind::App.headers(), page).into_response();
            if let Some(cookie) = cookie {
                response.headers_mut().append(header::SET_COOKIE, cookie);
            }
        }
        response
            .headers_mut()
            .append(header::VARY, HeaderValue::from_static("accept"));
        response
    }
}

fn names_html(headers: &HeaderMap, name: HeaderName) -> bool {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|value| value.contains("text/html"))
}

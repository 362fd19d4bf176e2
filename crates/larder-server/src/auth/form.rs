//! The login form for pages without scripts.

use super::rejection::Rejection;
use crate::html::SubmittedForm;
use larder_rest_api::Login;

/// Returns the form's HTML, with `button` as the button label.
pub(crate) fn html(button: &str) -> String {
    include_str!("log_in.html").replace("BUTTON", button)
}

/// Extracts the credentials from a submitted form.
pub(crate) fn parse_login(form: &SubmittedForm) -> Login {
    let text = |name: &str| form.field(name).unwrap_or_default();
    let code = match text("code").trim() {
        "" => None,
        code => Some(code.to_owned()),
    };
    Login {
        user: text("user"),
        password: text("password"),
        code,
    }
}

/// Returns a message about wrong credentials, or `None` if the request was rejected for another
/// reason. Callers show the form again with this message and status 403, because a 401 would make
/// the browser show its own password prompt.
pub(crate) fn problem(rejection: &Rejection) -> Option<&'static str> {
    match rejection {
        Rejection::BadCredentials => Some("the name, password or code is wrong"),
        Rejection::NeedsCode => Some("you also need a code from your authenticator app"),
        Rejection::TooManyAttempts(_)
        | Rejection::RateLimited(_)
        | Rejection::Busy
        | Rejection::NeedsEnrollment
        | Rejection::NeedsCsrfToken => None,
    }
}

/// Returns an HTML paragraph that shows `problem`, or an empty string if `problem` is empty. The
/// caller must escape untrusted text.
pub(crate) fn alert(problem: &str) -> String {
    if problem.is_empty() {
        String::new()
    } else {
        format!("<p role=\"alert\">Error: {problem}</p>\n")
    }
}

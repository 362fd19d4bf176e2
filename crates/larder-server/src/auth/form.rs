//! The form with which people log in on a page without scripts.

use super::refusal::Refusal;
use crate::html::SentForm;
use larder_rest::LogIn;

/// Returns the form. Its button has the text `button`.
pub(crate) fn html(button: &str) -> String {
    include_str!("log_in.html").replace("BUTTON", button)
}

/// Returns the credentials in a form that was sent.
pub(crate) fn log_in(form: &SentForm) -> LogIn {
    let text = |name: &str| form.field(name).unwrap_or_default();
    let code = Some(text("code").trim().to_owned()).filter(|code| !code.is_empty());
    LogIn { user: text("user"), password: text("password"), code }
}

/// Returns a message about wrong credentials, or `None` if the refusal has another reason. The page is shown
/// again with 403: for 401, the browser would ask for a password itself.
pub(crate) fn problem(refusal: &Refusal) -> Option<&'static str> {
    match refusal {
        Refusal::Unknown => Some("the name, the password or the code is wrong"),
        Refusal::NeedsCode => Some("you need a code of your authenticator app, too"),
        Refusal::TooMany(_) | Refusal::TooFast(_) | Refusal::Busy | Refusal::NeedsCsrfToken => None,
    }
}

/// Returns a paragraph that shows a problem, or nothing for an empty one. Text that is not of this program
/// must be escaped.
pub(crate) fn alert(problem: &str) -> String {
    if problem.is_empty() { String::new() } else { format!("<p role=\"alert\">Error: {problem}</p>\n") }
}

//! Parses the `notify` setting, and delivers one message to the URL or the command that it names.

use super::message::Message;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, Request, Uri, header};
use hyper::body::Bytes;
use larder_core::{Error, Result, percent};
use larder_http::client::HttpClient;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fmt;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How often to check whether a command has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Where messages go. Any part of the setting can be a secret, even the path of a URL, so `Display`
/// and `Debug` show at most the host.
#[derive(Clone)]
pub enum NotifyTarget {
    /// A URL that receives a POST request.
    Url {
        /// The URL, without a user name and password.
        uri: Uri,
        /// The user name and password, for basic authentication.
        authorization: Option<HeaderValue>,
    },
    /// A shell command that receives the message on its standard input.
    Command(String),
}

impl NotifyTarget {
    /// Parses the setting. Returns `None` for an empty one, which turns notifications off.
    ///
    /// # Errors
    /// `Invalid`, with a message that does not repeat `text`.
    pub fn parse(text: &str) -> Result<Option<Self>> {
        let text = text.trim();
        if text.contains(char::is_control) {
            return Err(Error::invalid(
                "expected a URL or a command on a single line",
            ));
        }
        let Some(first_word) = text.split_whitespace().next() else {
            return Ok(None);
        };
        if !first_word.contains("://") {
            return Ok(Some(Self::Command(text.to_owned())));
        }
        let expected = "expected a URL such as https://USER:PASSWORD@HOST/PATH, with special \
                        characters percent-encoded";
        parse_url(text)
            .map(Some)
            .ok_or_else(|| Error::invalid(expected))
    }

    /// Makes one attempt to deliver `message`, which may take up to `timeout`.
    pub(super) async fn send(&self, message: &Message, timeout: Duration) -> Result<()> {
        match self {
            Self::Url { uri, authorization } => {
                post(uri, authorization.clone(), message, timeout).await
            }
            Self::Command(command) => run(command, message, timeout).await,
        }
    }
}

impl fmt::Display for NotifyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url { uri, .. } => f.write_str(uri.host().unwrap_or_default()),
            Self::Command(_) => f.write_str("the notify command"),
        }
    }
}

impl fmt::Debug for NotifyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn parse_url(text: &str) -> Option<NotifyTarget> {
    let (scheme, rest) = text.split_once("://")?;
    if !matches!(scheme, "http" | "https") {
        return None;
    }

    let (user_info, location) = rest.rsplit_once('@').unwrap_or(("", rest));
    // After one of these characters, the `@` could end a password or belong to the path, and a
    // wrong guess would send a secret to the wrong host.
    if user_info.contains(['/', '?', '#']) {
        return None;
    }
    let uri: Uri = format!("{scheme}://{location}").parse().ok()?;
    if uri.host().is_none_or(str::is_empty) {
        return None;
    }

    let mut authorization = None;
    if !user_info.is_empty() {
        // Basic authentication requires the colon even without a password.
        let separator = if user_info.contains(':') { "" } else { ":" };
        let credentials = format!("{user_info}{separator}");
        let encoded = BASE64_STANDARD.encode(percent::decoded(credentials.as_bytes()).ok()?);
        let mut value = HeaderValue::try_from(format!("Basic {encoded}")).ok()?;
        value.set_sensitive(true);
        authorization = Some(value);
    }
    Some(NotifyTarget::Url { uri, authorization })
}

/// Sends `message` in the form that ntfy expects. Source: <https://docs.ntfy.sh/publish/>.
async fn post(
    uri: &Uri,
    authorization: Option<HeaderValue>,
    message: &Message,
    timeout: Duration,
) -> Result<()> {
    let mut request = Request::post(uri)
        .header("title", &message.title)
        .header(header::CONTENT_TYPE, "text/plain; charset=utf-8");
    if let Some(authorization) = authorization {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    let request = request
        .body(Bytes::from(message.body.clone()))
        .map_err(|error| Error::internal("invalid notification").with_source(error))?;

    // Messages are rare, so each gets a new client, which trusts the system's current certificates.
    let url = uri.to_string();
    let client = tokio::task::spawn_blocking(move || HttpClient::confined(&url, Vec::new())).await;
    let client = client.unwrap_or_else(|_| Err(Error::internal("loading certificates failed")))?;

    let status = client.fetch(request, timeout).await?.status();
    if status.is_success() {
        return Ok(());
    }
    // Leave out the body of the response, because an error page may repeat the URL.
    Err(Error::unavailable(format!(
        "{} responded with {status}",
        uri.host().unwrap_or_default()
    )))
}

/// A running command. Dropping it kills the command, along with the processes that it has started.
struct RunningCommand(Child);

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // If the command has exited, kill nothing. It may have left a process running on purpose,
        // as `sendmail` does.
        let is_running = matches!(self.0.try_wait(), Ok(None));
        if !is_running {
            return;
        }
        if kill_process_group(Pid::from_child(&self.0), Signal::KILL).is_err() {
            return;
        }
        // The signal to the group may have missed the command itself, and `wait` would then block.
        if self.0.kill().is_ok() {
            let _ = self.0.wait();
        }
    }
}

/// Runs `command` with `message` as an email on its standard input. The shell sees only the
/// operator's text, and the command's standard error goes to the server's log.
async fn run(command: &str, message: &Message, timeout: Duration) -> Result<()> {
    let failed = |error: std::io::Error| {
        Error::unavailable("cannot run the notify command").with_source(error)
    };
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", command])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .process_group(0);
    let mut running = RunningCommand(shell.spawn().map_err(failed)?);

    if let Some(mut input) = running.0.stdin.take() {
        let email = format!("Subject: {}\n\n{}", message.title, message.body);
        // This does not block, because a message is smaller than the smallest pipe buffer. It fails
        // if the command does not read its input, and then the exit status decides.
        let _ = input.write_all(email.as_bytes());
    }

    let deadline = tokio::time::Instant::now() + timeout;
    while tokio::time::Instant::now() < deadline {
        match running.0.try_wait().map_err(failed)? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                return Err(Error::unavailable(format!(
                    "the notify command failed ({status})"
                )));
            }
            None => tokio::time::sleep(EXIT_POLL_INTERVAL).await,
        }
    }
    Err(Error::unavailable("the notify command timed out"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> NotifyTarget {
        NotifyTarget::parse(text)
            .expect("the setting is valid")
            .expect("the setting is not empty")
    }

    #[test]
    fn credentials_move_from_the_url_to_a_header() {
        for (user_info, expected) in [
            ("", None),
            ("ann:a%2Fb@", Some("Basic YW5uOmEvYg==")),
            (":tk@", Some("Basic OnRr")),
        ] {
            let target = parse(&format!("https://{user_info}ntfy.example:8443/topic?x=1"));
            let NotifyTarget::Url { uri, authorization } = target else {
                panic!("expected a URL")
            };
            assert_eq!(uri, "https://ntfy.example:8443/topic?x=1");
            assert_eq!(authorization, expected.map(HeaderValue::from_static));
        }
        assert!(
            NotifyTarget::parse(" ")
                .expect("an empty setting is valid")
                .is_none()
        );
    }

    #[tokio::test]
    async fn secrets_are_never_shown() {
        for text in [
            "ntfy://secret",
            "https://a:1/secret@host",
            "https://:secret@",
            "secret\nline",
        ] {
            let error = NotifyTarget::parse(text).expect_err("the setting is invalid");
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
        for text in [
            "http://secret:secret@127.0.0.1:1/secret?secret",
            "false https://secret",
        ] {
            let target = parse(text);
            let error = target
                .send(&Message::test(), Duration::from_secs(60))
                .await
                .expect_err("it fails");
            assert!(
                !format!("{target} {target:?} {error} {error:?}").contains("secret"),
                "{error:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_command_that_hangs_is_killed() {
        let sent = parse("sleep 100; true")
            .send(&Message::test(), Duration::from_millis(50))
            .await;
        assert_eq!(
            sent.expect_err("the command hangs").to_string(),
            "the notify command timed out"
        );
    }
}

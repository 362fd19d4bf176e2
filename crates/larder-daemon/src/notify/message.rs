//! The text of notifications.
//!
//! A title becomes an HTTP or email header, so it never contains text that users control. No
//! message contains file names, because messages pass through third parties, and admins may not see
//! every project's files.

use larder_backends::postgres::Predecessor;
use larder_core::Timestamp;
use larder_core::name_text::sanitize_for_display;
use larder_policy::bursts::{BURST_FILES, OLD_AFTER_DAYS};
use larder_policy::debounce::Transition;
use larder_rest_api::ServerProblem;
use larder_store::catalog::Author;
use larder_system::actor::host_name;
use larder_system::shell::shell_quote;
use larder_system::time::rfc3339;

/// A notification.
#[derive(Clone, Debug)]
pub(super) struct Message {
    /// One line of ASCII text.
    pub title: String,
    /// Plain text that ends with a newline.
    pub body: String,
}

/// The project in which a burst happened: one author replaced or deleted many old files.
pub(super) struct BurstProject {
    pub id: String,
    pub name: String,
    /// The user as whom `larder undo` runs, if that user may not change the project's files yet.
    pub missing_member: Option<String>,
}

impl Message {
    fn new(subject: &str, body: String) -> Self {
        let host: String = host_name().chars().filter(char::is_ascii_graphic).collect();
        Self {
            title: format!("Larder on {host}: {subject}"),
            body,
        }
    }

    pub(super) fn test() -> Self {
        Self::new(
            "test message",
            "Notifications from this server reach you.\n".to_owned(),
        )
    }

    /// Announces that a problem has begun or ended.
    pub(super) fn problem(problem: &ServerProblem, change: Transition) -> Self {
        let footer = format!(
            "Problem: {}\nSince: {}\n",
            problem.code.name(),
            problem.since
        );
        match change {
            Transition::Began => {
                let detail = match &problem.detail {
                    Some(detail) => format!("{}\n\n", display(detail)),
                    None => String::new(),
                };
                let body = format!("{detail}{}\n\n{footer}", problem.next_step);
                Self::new(&problem.summary, body)
            }
            Transition::Ended => Self::new(
                &format!("resolved: {}", problem.summary),
                format!("This problem has ended, or was dismissed.\n\n{footer}"),
            ),
        }
    }

    /// Announces that this server has taken over as the primary of its cluster.
    pub(super) fn failover(predecessor: &Predecessor) -> Self {
        let host = display(&predecessor.host);
        let body = if predecessor.has_released {
            format!("The previous primary, {host}, has handed the drive over.\n")
        } else {
            format!(
                "The previous primary, {host}, stopped responding. Check that machine, and make \
                 sure that it returns as a standby.\n"
            )
        };
        Self::new("this server has become the primary", body)
    }

    /// Reports a burst that began at `since`, with the command that undoes it.
    pub(super) fn burst(
        project: &BurstProject,
        author: &Author,
        since: Timestamp,
        larder: &str,
    ) -> Self {
        let since = rfc3339(since);
        let mut who = format!(
            "User {}",
            display(author.user.as_deref().unwrap_or("unknown"))
        );
        if let Some(device) = &author.device {
            who += &format!(" on device \"{}\"", display(device));
        }

        let mut body = format!(
            "{who} has replaced or deleted at least {BURST_FILES} files in the project \"{}\" \
             since {since}. Nobody had changed these files for {OLD_AFTER_DAYS} days.\n\n\
             If this was not intended, stop or revoke the device first. Then run this on the \
             server, which shows a preview and asks before it changes anything:\n\n",
            display(&project.name)
        );

        if let Some(user) = &project.missing_member {
            body += &format!(
                "  {larder} project member add {} {user} --role editor\n",
                project.id
            );
        }
        body += &format!("  {larder} undo {}", project.id);
        // An empty device name selects the changes that were made without a device.
        let device = author.device.as_deref().unwrap_or_default();
        for (flag, name) in [("by", author.user.as_deref()), ("device", Some(device))] {
            // Omit the flag if `display` alters the name, because the altered name would not match.
            // The undo then selects more changes.
            if let Some(name) = name
                && display(name) == name
            {
                body += &format!(" --{flag}={}", shell_quote(name));
            }
        }

        Self::new(
            "many old files were replaced or deleted",
            format!("{body} --since {since}\n"),
        )
    }
}

/// Keeps a name on one line, so that it cannot forge a command or end an email early.
fn display(name: &str) -> String {
    sanitize_for_display(name).replace(char::is_control, "?")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn burst(device: &str) -> Message {
        let project = BurstProject {
            id: "1f".into(),
            name: "a\n.\nb".into(),
            missing_member: Some("admin".into()),
        };
        let author = Author {
            user: Some("-ben".into()),
            device: Some(device.into()),
        };
        Message::burst(&project, &author, Timestamp(5), "printf '%s\\n'")
    }

    #[test]
    fn names_reach_the_command_unchanged_and_never_the_title() {
        for device in ["", "laptop", "Ben's $(exit) `exit` \"é\" \\'; exit #"] {
            let message = burst(device);
            assert_eq!(message.title, burst("other").title);
            let command = message.body.lines().last().expect("the body is not empty");
            let shell = std::process::Command::new("sh")
                .args(["-c", command])
                .output()
                .expect("sh runs");
            let expected =
                format!("undo\n1f\n--by=-ben\n--device={device}\n--since\n1970-01-01T00:00:00Z\n");
            assert_eq!(String::from_utf8_lossy(&shell.stdout), expected);
        }
    }

    #[test]
    fn names_cannot_add_lines() {
        let body = burst("a\n.\r\u{85}b").body;
        assert_eq!(body.matches(char::is_control).count(), 6, "{body}");
        assert!(
            body.contains(" project member add 1f admin ") && !body.contains("--device"),
            "{body}"
        );
    }
}

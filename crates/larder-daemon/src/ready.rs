//! Announces that a long-running process is ready, as text or JSON on stdout and as a status for
//! systemd.
//!
//! The systemd status must not contain the password, because any user can read it with
//! `systemctl status`.

use super::{background, qr, sd_notify};
use crate::config::backup_record::{DriveBackup, key_file};
use larder_core::{Result, hex};
use larder_system::public_url::{is_loopback_url, unqualified_name_warning};
use larder_system::time::to_local;
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The information shown when a process becomes ready.
#[derive(Debug, Default)]
pub struct Ready {
    /// The first user's name and password, if that password was just generated.
    pub generated_login: Option<(String, String)>,
    /// URL at which files are served.
    pub url: Option<String>,
    /// The server's public URL, if one is configured.
    pub public_url: Option<String>,
    /// Fingerprint of the server's certificate, if it is self-signed.
    pub fingerprint: Option<String>,
    /// True if the server is only reachable from this machine.
    pub is_local_only: bool,
    /// The mount point, if the drive is mounted.
    pub mount: Option<PathBuf>,
    /// A line about each folder that is shown in place, or no longer shown.
    pub shown: Vec<String>,
    /// Number of projects mounted under the mount point, if it shows a whole server.
    pub projects: Option<usize>,
    /// The folder of the project `home`, if a server's mount shows all projects.
    pub home: Option<PathBuf>,
    /// True if the mount is read-only.
    pub is_read_only: bool,
    /// True if the mount shows a server's project.
    pub is_remote: bool,
    /// Why the drive could not be mounted.
    pub mount_error: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// The drive's backup, if it has one.
    pub backup: Option<DriveBackup>,
    /// True if the server rejects its clients, because it has been restored.
    pub is_closed: bool,
    /// The prefix for commands that target this drive, such as `larder --data DIR`.
    pub command_prefix: String,
}

impl Ready {
    /// Prints the startup message, notifies systemd, and detaches a background process from its
    /// parent. When a server is first started on a desktop, also opens the web app.
    pub fn announce(&self, as_json: bool) -> Result<()> {
        // Draw the QR code on stderr, which is still the terminal in a background process, whose
        // stdout is a pipe to its parent.
        if let Some(url) = self.url_for_others()
            && !as_json
            && std::io::stderr().is_terminal()
        {
            let _ = write!(
                std::io::stderr(),
                "Scan to open {url}/ on a phone:\n{}",
                qr::render(url)
            );
        }

        let lines = if as_json {
            vec![self.json().to_string()]
        } else {
            [
                self.summary_lines(),
                self.backup_lines(),
                self.next_steps(),
                vec![self.ready_line()],
            ]
            .concat()
        };
        // The reader may close the pipe early, as `head` does. Keep running regardless.
        let _ = std::io::stdout().write_all(format!("{}\n", lines.join("\n")).as_bytes());

        if let Some(backup) = &self.backup {
            // If this fails, the next start shows the key again.
            let _ = backup.record.mark_key_shown(&self.data);
        }
        sd_notify::ready(&self.systemd_status());

        let is_first_start = self.generated_login.is_some();
        if let Some(app_url) = self.app_url()
            && is_first_start
            && !as_json
            && is_desktop_session()
        {
            open_in_browser(&format!("{app_url}/"));
        }
        if background::is_child() {
            background::detach_from_parent(&self.data.join("larder.log"))?;
        }
        Ok(())
    }

    fn summary_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(url) = self.app_url() {
            lines.push(format!("Browser  {url}/"));
        }
        if let Some((user, password)) = &self.generated_login {
            lines.push(format!(
                "User     {user}, password {password} (shown only once)"
            ));
        }
        if let Some(url) = &self.url {
            lines.push(format!("WebDAV   {url}"));
        }
        if let Some(url) = &self.public_url {
            lines.push(format!("Public   {url}"));
        }
        if let Some(hash) = &self.fingerprint {
            lines.push(format!("TLS      self-signed, {hash}"));
        }

        if let Some(dir) = &self.mount {
            lines.push(format!("Mounted  {}", dir.display()));
        }
        if let Some(number) = self.projects {
            lines.push(format!("Projects {number}"));
        }
        if let Some(reason) = &self.mount_error {
            lines.push(format!(
                "No mount: {reason}. Files are still served over WebDAV."
            ));
        }

        lines.push(format!("Data     {}", self.data.display()));
        lines.extend(self.shown.iter().map(|line| format!("Folder   {line}")));
        lines
    }

    fn backup_lines(&self) -> Vec<String> {
        let Some(DriveBackup { record, .. }) = &self.backup else {
            return Vec::new();
        };
        if let Some(view) = &record.view {
            return vec![
                format!(
                    "View     of the drive as of {}, from {}",
                    to_local(&view.as_of),
                    record.url
                ),
                "         Changes made here are not backed up. Do not connect devices.".to_owned(),
            ];
        }

        let mut lines = vec![format!("Backup   {}", record.url)];
        if record.has_new_key {
            lines.push(match self.new_key() {
                Some(key) => format!("Key      {key} (shown only once)"),
                None => format!("Key      in {}", key_file(&self.data).display()),
            });
            lines.push(
                "         Store the key somewhere safe. Without it, nobody can restore the backup."
                    .into(),
            );
        }
        lines
    }

    /// Returns the backup key if it was newly generated, unless printing it would leave it in a
    /// service's journal.
    fn new_key(&self) -> Option<String> {
        let record = &self.backup.as_ref()?.record;
        if !record.has_new_key || sd_notify::is_enabled() {
            return None;
        }
        Some(hex::encode(&record.key))
    }

    /// Suggests what to do next.
    fn next_steps(&self) -> Vec<String> {
        if let Some(backup) = &self.backup
            && backup.record.view.is_some()
        {
            let data = self.data.display();
            return vec![format!(
                "Next     copy out what you need, then stop this server; its data stays in {data}"
            )];
        }

        if self.is_closed {
            let prefix = &self.command_prefix;
            return vec![
                "Closed   to all clients, because the backup may give access to people who have \
                 lost it since"
                    .to_owned(),
                "Next     repeat later password changes, and removals of users, members, devices \
                 and links"
                    .to_owned(),
                format!("         then open the server with `{prefix} admin dismiss restored`"),
            ];
        }

        let verb = if self.projects.is_some() {
            "open the folders in"
        } else if self.is_read_only {
            "read files in"
        } else if self.is_remote {
            // Do not suggest copying files: the user may have been demoted to viewer, and the
            // device only learns that from the server.
            "open the files in"
        } else {
            "copy files to"
        };
        let mut suggestions = Vec::new();
        if let Some(dir) = self.home.as_ref().or(self.mount.as_ref()) {
            suggestions.push(format!("{verb} {}", dir.display()));
        }
        if self.url.is_some() {
            suggestions.push("open the first URL in a browser".to_owned());
        }

        if suggestions.is_empty() {
            suggestions.push(format!(
                "list the folders with `{} folders`",
                self.command_prefix
            ));
        }

        let mut lines = vec![format!("Next     {}", suggestions.join(", or "))];
        if let Some(url) = &self.url {
            lines.push(format!(
                "         add more users with `{} user add NAME`",
                self.command_prefix
            ));
            lines.push(format!("         {}", self.remote_access_hint()));
            if self.public_url.is_none()
                && let Some(note) = unqualified_name_warning(url)
            {
                lines.push(format!("Note     {note}"));
            }
        }
        lines
    }

    /// Returns the web app's URL, without a trailing slash.
    fn app_url(&self) -> Option<&str> {
        self.url.as_ref()?.split("/dav/").next()
    }

    /// Returns the URL at which other machines reach the server, if they can.
    fn url_for_others(&self) -> Option<&str> {
        self.public_url
            .as_deref()
            .or(self.app_url())
            .filter(|url| !is_loopback_url(url))
    }

    /// Returns a hint on how other machines can access the files.
    fn remote_access_hint(&self) -> String {
        let up_command = if self.mount.is_some() || self.mount_error.is_some() {
            "up"
        } else {
            "up --no-mount"
        };

        match self.url_for_others() {
            Some(url) => format!("on another Linux machine, run `larder mount {url}`"),
            None if !self.is_local_only => {
                format!(
                    "connect this machine to a network; `{} status` then shows its URL",
                    self.command_prefix
                )
            }
            None if sd_notify::is_enabled() => {
                "to allow other machines (over TLS), set `listen = \"0.0.0.0\"` in \
                 /etc/larder/larder.toml"
                    .to_owned()
            }
            // Suggest only the flag, because a complete command would need every `--show` again.
            None if !self.shown.is_empty() => {
                "to allow other machines (over TLS), restart with `--listen 0.0.0.0` added"
                    .to_owned()
            }
            None => {
                format!(
                    "to allow other machines (over TLS), run `{} {up_command} --listen 0.0.0.0`",
                    self.command_prefix
                )
            }
        }
    }

    /// Returns the final line, which announces readiness and says how to stop the process.
    fn ready_line(&self) -> String {
        let stop_with = match (&self.mount, &self.url) {
            (Some(dir), None) if background::is_child() => {
                format!("`larder umount {}`", dir.display())
            }
            _ if background::is_child() => format!("`{} stop`", self.command_prefix),
            _ if std::io::stdin().is_terminal() => "Ctrl-C".to_owned(),
            // A service manager started the process and is responsible for stopping it.
            _ => return "Ready.".to_owned(),
        };
        format!("Ready. Stop with {stop_with}.")
    }

    fn json(&self) -> serde_json::Value {
        // Paths that are not UTF-8 cannot be serialized to JSON directly.
        let display = |path: &PathBuf| path.display().to_string();
        let (user, password) = self.generated_login.clone().unzip();
        json!({
            "ready": true,
            "pid": std::process::id(),
            "user": user,
            "password": password,
            "app": self.app_url(),
            "url": self.url,
            "public_url": self.public_url,
            "fingerprint": self.fingerprint,
            "mount": self.mount.as_ref().map(display),
            "shown": self.shown,
            "projects": self.projects,
            "no_mount": self.mount_error,
            "data": display(&self.data),
            "backup": self.backup.as_ref().map(|backup| &backup.record.url),
            "backup_key": self.new_key(),
            "is_closed": self.is_closed,
            "view_of": self.backup.as_ref().and_then(|backup| Some(&backup.record.view.as_ref()?.as_of)),
        })
    }

    fn systemd_status(&self) -> String {
        let served = self.url.as_ref().map(|url| format!("WebDAV {url}"));
        let mounted = self
            .mount
            .as_ref()
            .map(|dir| format!("mounted at {}", dir.display()));
        [served, mounted]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join("; ")
    }
}

/// Returns true if a user started this process from a terminal on their own desktop. Returns false
/// under sudo, where the browser would run as root.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn is_desktop_session() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_display = is_set("DISPLAY") || is_set("WAYLAND_DISPLAY");
    has_display
        && !is_set("SSH_CONNECTION")
        && !is_set("SUDO_USER")
        && std::io::stdout().is_terminal()
}

/// Opens a URL in the desktop's browser, which survives a Ctrl-C in this terminal. Failures are
/// ignored, because the URL is also printed.
fn open_in_browser(url: &str) {
    // xdg-open may run for as long as the browser does, so start it in the background of a shell.
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "xdg-open \"$0\" &", url])
        .process_group(0);
    let _ = shell
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_how_other_machines_can_connect() {
        let url = |host: &str| Some(format!("https://{host}/dav/home/"));
        let next_steps = |ready: Ready| {
            Ready {
                command_prefix: "larder".into(),
                ..ready
            }
            .next_steps()
            .concat()
        };
        let own_url = next_steps(Ready {
            url: url("127.0.0.1:4918"),
            is_local_only: true,
            ..Ready::default()
        });
        assert!(
            own_url.contains("`larder up --no-mount --listen 0.0.0.0`"),
            "{own_url}"
        );
        let open = Ready {
            url: url("drive:4918"),
            ..Ready::default()
        };
        assert!(next_steps(open).contains("`larder mount https://drive:4918`"));
        let offline = Ready {
            url: url("127.0.0.1:4918"),
            ..Ready::default()
        };
        assert!(next_steps(offline).contains("connect this machine to a network"));
        let public_url = Some("https://drive.example".to_owned());
        let proxied = Ready {
            url: url("127.0.0.1:4918"),
            public_url,
            is_local_only: true,
            ..Ready::default()
        };
        assert!(next_steps(proxied).contains("`larder mount https://drive.example`"));
    }

    #[test]
    fn suggests_copying_files_only_for_a_local_drive() {
        let next_steps = |ready: Ready| {
            Ready {
                mount: Some("/m".into()),
                ..ready
            }
            .next_steps()
            .concat()
        };
        assert_eq!(next_steps(Ready::default()), "Next     copy files to /m");
        let server = Ready {
            home: Some("/m/home".into()),
            ..Ready::default()
        };
        assert_eq!(next_steps(server), "Next     copy files to /m/home");
        let is_remote = true;
        assert_eq!(
            next_steps(Ready {
                is_remote,
                ..Ready::default()
            }),
            "Next     open the files in /m"
        );
        let read_only = Ready {
            is_remote,
            is_read_only: true,
            ..Ready::default()
        };
        assert_eq!(next_steps(read_only), "Next     read files in /m");
        let all = Ready {
            projects: Some(2),
            ..Ready::default()
        };
        assert_eq!(next_steps(all), "Next     open the folders in /m");
    }

    #[test]
    fn warns_about_a_host_name_without_a_domain() {
        let notes = |url: &str, public_url: Option<&str>| {
            let ready = Ready {
                url: Some(url.into()),
                public_url: public_url.map(Into::into),
                ..Ready::default()
            };
            ready
                .next_steps()
                .iter()
                .filter(|line| line.starts_with("Note "))
                .count()
        };
        let public = Some("https://drive.example");
        assert_eq!(
            [
                notes("https://box:4918/dav/", None),
                notes("https://box:4918/dav/", public)
            ],
            [1, 0]
        );
        assert_eq!(
            ["https://box.lan/dav/", "http://[::1]:4918/dav/"].map(|url| notes(url, None)),
            [0, 0]
        );
    }
}

//! Reports that a long-running process is ready: with text or JSON on standard output, and a status for
//! systemd. The status must not contain the password, because every user can read it with `systemctl status`.

use super::{background, sd_notify};
use crate::config::copy_record::{DriveCopy, KEY_FILE};
use crate::time::local;
use larder_core::{Result, hex};
use larder_http::proxy::public_url::note_on_name;
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Facts about a process that is ready.
#[derive(Debug, Default)]
pub struct Ready {
    /// Password that was generated for the first user.
    pub password: Option<String>,
    /// URL at which files are served.
    pub url: Option<String>,
    /// URL under which people reach the server, if the operator has named it.
    pub public_url: Option<String>,
    /// Fingerprint of a certificate that the server has made.
    pub fingerprint: Option<String>,
    /// True if only this machine reaches the server.
    pub is_local_only: bool,
    pub mount: Option<PathBuf>,
    /// The local folder that is published.
    pub published: Option<PathBuf>,
    /// Number of projects that are mounted in folders at the mount point, if it shows all of a server.
    pub projects: Option<usize>,
    /// True if the mount is read-only.
    pub is_read_only: bool,
    /// True if the mount shows a server's project.
    pub is_remote: bool,
    /// Why there is no mount.
    pub no_mount: Option<String>,
    pub data: PathBuf,
    /// The copy of the drive in a bucket.
    pub copy: Option<DriveCopy>,
    /// The start of commands for this drive, such as `larder --data DIR`.
    pub command: String,
}

impl Ready {
    /// Prints the facts, notifies systemd, and detaches a background process from its parent. The first
    /// start of a server at a desktop also opens the web app.
    pub fn announce(&self, as_json: bool) -> Result<()> {
        let lines = if as_json {
            vec![self.json().to_string()]
        } else {
            [self.facts(), self.about_copy(), self.next(), vec![self.last()]].concat()
        };
        // The reader of the output may close it early, as `head` does; the process goes on.
        let _ = std::io::stdout().write_all(format!("{}\n", lines.join("\n")).as_bytes());
        // If this fails, the next start shows the key again.
        let _ = self.copy.as_ref().map(|copy| copy.record.note_key_shown(&self.data));
        sd_notify::ready(&self.status());
        if let Some(app) = self.app().filter(|_| self.password.is_some() && !as_json && is_at_desktop()) {
            open_in_browser(&format!("{app}/"));
        }
        if background::is_child() {
            background::detach_from_parent(&self.data.join("larder.log"))
        } else {
            Ok(())
        }
    }

    fn facts(&self) -> Vec<String> {
        let user =
            |password| format!("User     {}, password {password} (shown only now)", larder_team::ADMIN);
        [
            self.app().map(|url| format!("Browser  {url}/")),
            self.password.as_ref().map(user),
            self.url.as_ref().map(|url| format!("WebDAV   {url}")),
            self.public_url.as_ref().map(|url| format!("Public   {url}")),
            self.fingerprint.as_ref().map(|hash| format!("TLS      self-signed, {hash}")),
            self.mount.as_ref().map(|dir| format!("Mounted  {}", dir.display())),
            self.published.as_ref().map(|dir| format!("Shows    {}", dir.display())),
            self.projects.map(|number| format!("Projects {number}")),
            self.no_mount.as_ref().map(|why| format!("No mount: {why}. Files are still served over WebDAV.")),
            Some(format!("Data     {}", self.data.display())),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn about_copy(&self) -> Vec<String> {
        let Some(DriveCopy { record, .. }) = &self.copy else { return Vec::new() };
        if let Some(view) = &record.view {
            return vec![
                format!("Past     the drive as it was at {}, from {}", local(&view.as_of), record.url),
                "         This is only a view: changes here go nowhere. Do not connect devices.".to_owned(),
            ];
        }
        let mut lines = vec![format!("Copy     {}", record.url)];
        if record.has_new_key {
            lines.push(match self.new_key() {
                Some(key) => format!("Key      {key} (shown only now)"),
                None => format!("Key      in {}", self.data.join(KEY_FILE).display()),
            });
            lines.push("         Keep it elsewhere, too: without it, no one can restore the drive.".into());
        }
        lines
    }

    /// Returns the key of the copy if this start has made it, unless the journal of a service would keep it.
    fn new_key(&self) -> Option<String> {
        let copy = self.copy.as_ref().filter(|copy| copy.record.has_new_key && !sd_notify::is_listening());
        copy.map(|copy| hex::digits(&copy.record.key))
    }

    /// Suggests what to do next.
    fn next(&self) -> Vec<String> {
        if self.published.is_some() {
            return vec!["Next     leave this running: others read the files from this machine".to_owned()];
        }
        if self.copy.as_ref().is_some_and(|copy| copy.record.view.is_some()) {
            let data = self.data.display();
            return vec![format!("Next     copy out what you need, end this server, and delete {data}")];
        }
        let verb = if self.projects.is_some() {
            "open the folders in"
        } else if self.is_read_only {
            "read files in"
        } else if self.is_remote {
            // The user may have become a viewer, which the device learns only from the server.
            "open the files in"
        } else {
            "copy files to"
        };
        let copy = self.mount.as_ref().map(|dir| format!("{verb} {}", dir.display()));
        let open = self.url.as_ref().map(|_| "open the first address in a browser".to_string());
        let uses: Vec<String> = [copy, open].into_iter().flatten().collect();
        let mut lines = vec![format!("Next     {}", uses.join(", or "))];
        if self.url.is_some() {
            lines.push(format!("         `{} user add NAME` adds another user", self.command));
        }
        lines.extend(self.way_in().map(|how| format!("         {how}")));
        let url = self.url.as_ref().filter(|_| self.public_url.is_none());
        lines.extend(url.and_then(|url| note_on_name(url)).map(|note| format!("Note     {note}")));
        lines
    }

    /// Returns the address of the web app on this machine, without a slash at its end.
    fn app(&self) -> Option<&str> {
        self.url.as_ref()?.split("/dav/").next()
    }

    /// Says how other machines get the files.
    fn way_in(&self) -> Option<String> {
        let own = self.app()?;
        let start = if self.mount.is_some() || self.no_mount.is_some() { "up" } else { "up --no-mount" };
        Some(match &self.public_url {
            Some(url) => format!("`larder mount {url}` on another Linux machine shows the files there"),
            None if !self.is_local_only => {
                format!("`larder mount {own}` on another Linux machine shows the files there")
            }
            None if sd_notify::is_listening() => {
                "`listen = \"0.0.0.0\"` in /etc/larder/larder.toml lets other machines in, with a certificate"
                    .to_owned()
            }
            None => format!(
                "`{} {start} --listen 0.0.0.0` lets other machines in, with a certificate",
                self.command
            ),
        })
    }

    /// Says that everything is ready, and what ends the process.
    fn last(&self) -> String {
        let end = match (&self.mount, &self.url) {
            (Some(dir), None) if background::is_child() => format!("`larder umount {}`", dir.display()),
            _ if background::is_child() => format!("`kill {}`", std::process::id()),
            _ if std::io::stdin().is_terminal() => "Ctrl-C".to_owned(),
            // A service manager started it, and ends it.
            _ => return "Ready.".to_owned(),
        };
        format!("Ready. {end} ends it.")
    }

    fn json(&self) -> serde_json::Value {
        // A path that is not UTF-8 does not become JSON.
        let shown = |path: &PathBuf| path.display().to_string();
        json!({
            "ready": true,
            "pid": std::process::id(),
            "user": self.password.as_ref().map(|_| larder_team::ADMIN),
            "password": self.password,
            "app": self.app(),
            "url": self.url,
            "public_url": self.public_url,
            "fingerprint": self.fingerprint,
            "mount": self.mount.as_ref().map(shown),
            "published": self.published.as_ref().map(shown),
            "projects": self.projects,
            "no_mount": self.no_mount,
            "data": shown(&self.data),
            "copy": self.copy.as_ref().map(|copy| &copy.record.url),
            "copy_key": self.new_key(),
            "view_of": self.copy.as_ref().and_then(|copy| Some(&copy.record.view.as_ref()?.as_of)),
        })
    }

    fn status(&self) -> String {
        let served = self.url.as_ref().map(|url| format!("WebDAV {url}"));
        let mounted = self.mount.as_ref().map(|dir| format!("mounted at {}", dir.display()));
        [served, mounted].into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// Returns true if a person has started this process in a terminal of their own desktop. Under sudo, the
/// browser would run as root.
#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn is_at_desktop() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_screen = is_set("DISPLAY") || is_set("WAYLAND_DISPLAY");
    has_screen && !is_set("SSH_CONNECTION") && !is_set("SUDO_USER") && std::io::stdout().is_terminal()
}

/// Opens an address in the browser of the desktop, which outlives Ctrl-C here. The address is printed, too,
/// so a failure does no harm.
fn open_in_browser(url: &str) {
    // xdg-open may last as long as the browser, so the shell leaves it behind.
    let mut shell = Command::new("sh");
    shell.args(["-c", "xdg-open \"$0\" &", url]).process_group(0);
    let _ = shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_says_how_the_next_machine_gets_in() {
        let url = |host: &str| Some(format!("https://{host}/dav/home/"));
        let next = |ready: Ready| Ready { command: "larder".into(), ..ready }.next().concat();
        let own = next(Ready { url: url("127.0.0.1:4918"), is_local_only: true, ..Ready::default() });
        assert!(own.contains("`larder up --no-mount --listen 0.0.0.0`"), "{own}");
        let open = Ready { url: url("drive:4918"), ..Ready::default() };
        assert!(next(open).contains("`larder mount https://drive:4918`"));
        let public_url = Some("https://drive.example".to_owned());
        let proxied =
            Ready { url: url("127.0.0.1:4918"), public_url, is_local_only: true, ..Ready::default() };
        assert!(next(proxied).contains("`larder mount https://drive.example`"));
    }

    #[test]
    fn the_next_step_promises_no_writes_that_a_server_may_refuse() {
        let next = |ready: Ready| Ready { mount: Some("/m".into()), ..ready }.next().concat();
        assert_eq!(next(Ready::default()), "Next     copy files to /m");
        let is_remote = true;
        assert_eq!(next(Ready { is_remote, ..Ready::default() }), "Next     open the files in /m");
        let viewed = Ready { is_remote, is_read_only: true, ..Ready::default() };
        assert_eq!(next(viewed), "Next     read files in /m");
        let all = Ready { projects: Some(2), ..Ready::default() };
        assert_eq!(next(all), "Next     open the folders in /m");
    }

    #[test]
    fn a_host_name_without_a_domain_gets_a_note() {
        let notes = |url: &str, public_url: Option<&str>| {
            let ready =
                Ready { url: Some(url.into()), public_url: public_url.map(Into::into), ..Ready::default() };
            ready.next().iter().filter(|line| line.starts_with("Note ")).count()
        };
        let public = Some("https://drive.example");
        assert_eq!([notes("https://box:4918/dav/", None), notes("https://box:4918/dav/", public)], [1, 0]);
        assert_eq!(["https://box.lan/dav/", "http://[::1]:4918/dav/"].map(|url| notes(url, None)), [0, 0]);
    }
}

//! `larder login`: registers this machine as a device of a server. Stores a token, never the
//! password.

use super::logout::Logout;
use crate::context::CliContext;
use crate::{escape, output, prompt, target};
use clap::Args;
use larder_core::Result;
use larder_device::credentials::RegisteredServer;
use larder_device::login::{Login, LoginOutcome, LoginPrompts};
use larder_services::ADMIN;
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

/// Hint shown when no password was supplied and there is no terminal to prompt on.
const NO_TERMINAL_HINT: &str =
    "there is no terminal to prompt on: pipe the password to --password-stdin";

/// Log in to a server and register this machine as a device
#[derive(Args, Debug)]
pub struct LoginArgs {
    /// Server address, such as drive.lan or https://host:4918
    url: String,
    /// User name [default: the user of the last login; otherwise Larder prompts for it, or uses
    /// admin without a terminal]
    #[arg(long, help_heading = "Authentication")]
    user: Option<String>,
    /// Read the password from standard input
    #[arg(long, help_heading = "Authentication")]
    password_stdin: bool,
    /// Log in with a browser, on any machine, instead of typing a password here
    #[arg(long, conflicts_with_all = ["user", "password_stdin", "code"])]
    #[arg(help_heading = "Authentication")]
    browser: bool,
    /// Authenticator or recovery code, if your account uses two-factor authentication
    #[arg(long, help_heading = "Authentication")]
    code: Option<String>,
    /// Name of this device [default: host name]
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Trust only the certificates in this PEM file, for example for a self-signed server
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    ca: Option<PathBuf>,
    /// Trust only the certificate with this SHA-256 fingerprint, which a self-signed server prints
    /// at startup
    #[arg(long, value_name = "HASH", conflicts_with = "ca", help_heading = "TLS")]
    fingerprint: Option<String>,
    /// Trust the system's certificate authorities instead of the certificate of the last login
    #[arg(long, conflicts_with_all = ["ca", "fingerprint"], help_heading = "TLS")]
    system_ca: bool,
    /// Allow plain HTTP to another machine. Anyone on any network that this machine joins can then
    /// take its token, and read your files
    #[arg(long, help_heading = "TLS")]
    insecure_http: bool,
}

impl LoginArgs {
    /// Registers this machine, and prints the user and the device name that the server assigned.
    ///
    /// # Errors
    /// Errors from [`Login::run`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self {
            url,
            user,
            password_stdin,
            browser,
            code,
            device,
            ca,
            fingerprint,
            system_ca,
            insecure_http,
        } = self;
        let login = Login {
            address: url,
            user,
            device,
            ca,
            fingerprint,
            system_ca,
            insecure_http,
            code,
            in_browser: browser,
        };
        let outcome = login.run(&TerminalPrompts { password_stdin }, |other| {
            eprintln!(
                "larder: this is another account or drive than at the last login, so that login \
                 has to end"
            );
            eprint!("{}", Logout::run(context, other)?.text());
            Ok(())
        })?;
        announce_changes(&outcome);

        let server = &outcome.server;
        let RegisteredServer { user, device, .. } = server;
        let url = server.address();

        let line = format!("Logged in to {url} as {user} (device {device})");
        context.print(
            &line,
            &json!({ "server": url, "user": user, "device": device }),
        );
        let devices = target::all_mounts().unwrap_or_default();
        let is_mounted = devices.iter().any(|(data, _)| target::mirrors(data, url));
        if !context.options.json && !is_mounted {
            output::print(&format!(
                "Next: run `larder mount {url}` to see your files in ~/Larder\n"
            ));
        }
        super::push::announce_login(context, url);
        Ok(ExitCode::SUCCESS)
    }
}

/// Says how a login has changed the earlier login to the same account. For example, the new address
/// may lead to a copy of the drive, which then gets all changes.
pub fn announce_changes(LoginOutcome { server, continued }: &LoginOutcome) {
    let Some(earlier) = continued else { return };

    let [old, new] = [earlier.address(), server.address()];
    if old != new {
        eprintln!(
            "larder: moved this device from {old} to {new}, where its mounts and folders now send \
             their changes; to move it back, log in at {old} again"
        );
    }
    if earlier.ca.is_some() && server.ca.is_none() {
        eprintln!("larder: the certificate of {old} is no longer pinned");
    }
}

/// Prompts for login details on the terminal.
pub struct TerminalPrompts {
    /// The password comes from standard input, even if that is a terminal.
    pub password_stdin: bool,
}

impl LoginPrompts for TerminalPrompts {
    fn confirm_trust(&self, server: &str, fingerprint: &str) -> Result<bool> {
        if self.password_stdin || !prompt::is_interactive() {
            return Ok(false);
        }
        eprintln!(
            "The certificate of {server} is not trusted by this machine. Its fingerprint is:\n\
             {fingerprint}\n\
             Check that `larder status` on the server shows the same fingerprint."
        );
        prompt::confirm("Trust this certificate? [y/N] ")
    }

    fn user(&self, server: &str) -> Result<String> {
        if self.password_stdin || !prompt::is_interactive() {
            return Ok(ADMIN.to_owned());
        }
        prompt::answer(&format!("User name for {server}: "))
    }

    fn password(&self, user: &str) -> Result<String> {
        let has_password_source = self.password_stdin || std::io::stdin().is_terminal();
        let password = if self.password_stdin {
            prompt::password_from_stdin()
        } else {
            prompt::password(user)
        };
        password.map_err(|error| {
            if has_password_source {
                error
            } else {
                error.with_hint(NO_TERMINAL_HINT)
            }
        })
    }

    fn show_page(&self, url: &str) {
        // The URL comes from the server, so it is untrusted.
        let page = escape::line(url);
        eprintln!("To log in, open this page in a browser:\n{page}");
    }
}

//! `larder login`: registers this machine at a server. Stores a token, never the password.

use crate::cli::context::CliContext;
use crate::cli::{escape, output, prompt};
use crate::remote::credentials::RegisteredServer;
use crate::remote::log_in::{LogIn, Questions};
use clap::Args;
use larder_core::Result;
use larder_team::ADMIN;
use serde_json::json;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

/// The advice if no password comes, and none can be typed.
const NO_TERMINAL: &str = "without a terminal, send the password to standard input with --password-stdin";

/// Register this machine as a device of a server, for `larder mount`
#[derive(Args, Debug)]
pub struct LoginArgs {
    /// Address of the server, such as drive.lan or https://host:4918
    url: String,
    /// User name [default: that of the last log-in there; otherwise, larder asks for it, or takes admin if it
    /// cannot ask]
    #[arg(long)]
    user: Option<String>,
    /// Read the password from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Log in on a page that you open in a browser, on any machine, in place of a name and a password here
    #[arg(long, conflicts_with_all = ["user", "password_stdin", "code"])]
    browser: bool,
    /// Code of your authenticator app, or a recovery code, if you need one to log in
    #[arg(long)]
    code: Option<String>,
    /// Name of this device [default: host name]
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Trust only the certificates in this file (PEM), such as that of a self-signed server
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Trust only the certificate with this SHA-256 fingerprint, which a self-signed server prints
    #[arg(long, value_name = "HASH", conflicts_with = "ca")]
    fingerprint: Option<String>,
    /// Allow plain HTTP to another machine: passwords and files can be read on the network
    #[arg(long)]
    insecure_http: bool,
}

impl LoginArgs {
    /// Registers this machine, and prints its user and the name that the server gave it.
    ///
    /// # Errors
    /// Errors from [`LogIn::run`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self { url, user, password_stdin, browser, code, device, ca, fingerprint, insecure_http } = self;
        let log_in =
            LogIn { address: url, user, device, ca, fingerprint, insecure_http, code, in_browser: browser };
        let RegisteredServer { url, user, device, .. } = log_in.run(&AtTerminal { password_stdin })?;
        let line = format!("Logged in at {url} as {user}, on the device {device}");
        context.print(&line, &json!({ "server": url, "user": user, "device": device }));
        if !context.common.json {
            output::print(&format!("Next: `larder mount {url}` shows your files in ~/Shared\n"));
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Asks the questions of a log-in.
pub struct AtTerminal {
    /// The password comes from standard input, even if that is a terminal.
    pub password_stdin: bool,
}

impl Questions for AtTerminal {
    fn trusts(&self, server: &str, fingerprint: &str) -> Result<bool> {
        if self.password_stdin || !prompt::can_ask() {
            return Ok(false);
        }
        eprintln!(
            "{server} has a certificate that this machine does not know:\n{fingerprint}\n`larder status` on \
             the server's machine shows the same fingerprint, unless another server answers."
        );
        prompt::confirm("Trust it? [y/N] ")
    }

    fn user(&self, server: &str) -> Result<String> {
        if self.password_stdin || !prompt::can_ask() {
            return Ok(ADMIN.to_owned());
        }
        prompt::answer(&format!("User name at {server}: "))
    }

    fn password(&self, user: &str) -> Result<String> {
        let is_expected = self.password_stdin || std::io::stdin().is_terminal();
        let password = prompt::password(user, self.password_stdin);
        password.map_err(|error| if is_expected { error } else { error.advise(NO_TERMINAL) })
    }

    fn show_page(&self, url: &str) {
        // The server has chosen it.
        let page = escape::line(url);
        eprintln!("Open this page in a browser, and log in there:\n{page}");
    }
}

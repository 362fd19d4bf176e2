//! `larder send` and `larder receive`: transfer files between people through a room on a server.
//!
//! `larder_client::room` implements the transfer, and `link` handles room links.

mod link;
mod receive;
mod send;

pub use receive::ReceiveArgs;
pub use send::SendArgs;

use super::api_server::ServerOption;
use super::device_link::with_device;
use crate::context::CliContext;
use crate::output::{count, size};
use crate::progress::Bar;
use crate::{escape, interruption, output};
use clap::Args;
use larder_client::ApiClient;
use larder_client::room::{RoomEvent, RoomSettings};
use larder_client::transfer::TransferDeps;
use larder_core::{Error, ErrorCode, Result};
use larder_daemon::qr;
use larder_device::credentials::RegisteredServer;
use larder_policy::Direction;
use larder_rest_proto::RoomTransfer;
use larder_system::actor;
use larder_system::paths::config_directory;
use larder_system::public_url::is_loopback_url;
use larder_system::random;
use link::RoomServer;
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The file with the secret that lets a restarted command rejoin as the same participant.
const SECRET_FILE: &str = "room-secret";

/// Options that `send` and `receive` share.
#[derive(Args, Debug)]
struct RoomOptions {
    /// Name to show to the other side [default: your account name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Disable end-to-end encryption, for clients that do not support it. The server can then read
    /// and modify the files
    #[arg(long)]
    plain: bool,
    /// Keep retrying if the server becomes unreachable, instead of giving up after ten minutes
    #[arg(long)]
    wait: bool,
    /// Server to use, which this machine must be logged in to [default: the local drive, or else
    /// the server of the last login]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
}

impl RoomOptions {
    /// Returns the chosen server. Rooms never need a password, so these commands have no `--code`.
    fn server(&self) -> ServerOption {
        ServerOption::default().or(self.server.as_deref())
    }
}

/// A command that is about to enter a room.
struct RoomSession<'a> {
    context: &'a CliContext,
    options: &'a RoomOptions,
    server: &'a RoomServer,
    direction: Direction,
    /// Called with each event after it has been printed.
    on_event: &'a dyn Fn(&RoomEvent<'_>),
}

impl RoomSession<'_> {
    /// Runs `work` until it finishes or the user interrupts it, printing events along the way.
    ///
    /// # Errors
    /// `Unavailable` after a signal; errors from `work`.
    fn run(
        &self,
        client: ApiClient,
        work: impl FnOnce(&ApiClient, RoomSettings<'_>) -> Result<()>,
    ) -> Result<()> {
        let bar = &Bar::default();
        let login = governing_login(&client.address());
        with_device(
            self.context,
            login.as_ref(),
            self.direction,
            bar,
            |device, deps| self.run_governed(device.govern(client), bar, deps, work),
        )
    }

    fn run_governed(
        &self,
        client: ApiClient,
        bar: &Bar,
        deps: TransferDeps<'_>,
        work: impl FnOnce(&ApiClient, RoomSettings<'_>) -> Result<()>,
    ) -> Result<()> {
        let client = Arc::new(client);
        let to_cancel = client.clone();
        let was_interrupted =
            interruption::cancel_on_signal(Box::new(move || to_cancel.shut_down()))?;

        let name = match &self.options.name {
            Some(name) => name.clone(),
            None if self.server.is_guest => {
                let (uid, _gid) = actor::ids();
                actor::user_name(uid)
            }
            // The server shows the account name instead.
            None => String::new(),
        };
        let settings = RoomSettings {
            name: &name,
            secret: secret(),
            is_plain: self.options.plain,
            wait_forever: self.options.wait,
            random: random::fill,
            notify: &|event| {
                bar.clear();
                self.print(&event);
                (self.on_event)(&event);
            },
            deps,
        };

        let outcome = work(&client, settings);
        bar.clear();
        if outcome.is_err() && was_interrupted.load(Ordering::Relaxed) {
            let hint = "partial data is kept: send the same files again to resume";
            return Err(Error::unavailable("interrupted")
                .with_code(ErrorCode::Interrupted)
                .with_hint(hint));
        }
        outcome.map_err(escape_newlines)
    }

    /// Prints an event as text, or as a line of JSON with an `event` field.
    fn print(&self, event: &RoomEvent<'_>) {
        // Names and reasons come from other participants, so escape them to prevent line injection.
        let print = |line: String, value| self.context.print(&escape::line(&line), &value);
        match *event {
            RoomEvent::Offered { code, offer } => {
                let link = self.server.link(code);
                let warnings = [
                    super::api_server::link_warning(&link),
                    link::certificate_warning(&link),
                ];
                let warnings: Vec<_> = warnings.into_iter().flatten().collect();
                let note = (!warnings.is_empty()).then(|| warnings.join("; "));

                let mut text = format!(
                    "Offering {}\n\n  Code  {code}\n  Link  {link}\n\n",
                    describe_offer(offer)
                );
                text +=
                    &format!("Open the link in a browser, or run:\n  larder receive '{link}'\n");
                text += &format!(
                    "On a machine that is logged in to this server:\n  larder receive {code}"
                );
                if let Some(note) = &note {
                    text += &format!("\nNote: {note}");
                }

                let value = json!({
                    "event": "offered",
                    "code": code.to_string(),
                    "link": link,
                    "name": offer.filename,
                    "size_bytes": offer.file_size,
                    "note": note,
                });
                self.context.print(&text, &value);
                if !self.context.options.json && std::io::stdout().is_terminal() {
                    let link_without_fingerprint = code.link(&self.server.url, "");
                    output::print(&qr::render(&link_without_fingerprint));
                }
            }
            RoomEvent::Proposed { other, user, offer } => {
                // Participants choose their own names, so the account comes first.
                let account = match user {
                    Some(user) => format!("User {user}"),
                    None => "A guest".to_owned(),
                };
                let value = json!({
                    "event": "proposed",
                    "other": other,
                    "user": user,
                    "name": offer.filename,
                    "size_bytes": offer.file_size,
                });
                print(
                    format!("{account} ({other}) offers {}", describe_offer(offer)),
                    value,
                );
            }
            RoomEvent::Accepted { other, transfer } => {
                let privacy = if transfer.sealed {
                    "end-to-end encrypted"
                } else {
                    "not end-to-end encrypted: the server's operator could read it"
                };
                let value =
                    json!({ "event": "accepted", "other": other, "encrypted": transfer.sealed });
                print(
                    format!(
                        "Transfer of {} with {other}, {privacy}",
                        describe_offer(transfer)
                    ),
                    value,
                );
            }
            RoomEvent::Delivered { other, is_verified } => {
                let verb = if is_verified {
                    "has received and verified"
                } else {
                    "has downloaded"
                };
                print(
                    format!("{other} {verb} it"),
                    json!({ "event": "delivered", "other": other, "verified": is_verified }),
                );
            }
            RoomEvent::Failed { other, reason } => {
                let line = format!(
                    "Transfer to {other} failed: {reason}. The code still works; press Ctrl-C to \
                     stop"
                );
                print(
                    line,
                    json!({ "event": "failed", "other": other, "reason": reason }),
                );
            }
            RoomEvent::Stored {
                path,
                transfer,
                received_bytes,
            } => {
                let path = path.display().to_string();
                let value = json!({
                    "event": "received",
                    "path": path,
                    "size_bytes": transfer.file_size,
                    "received_bytes": received_bytes,
                });
                print(format!("Received {} as {path}", transfer.filename), value);
            }
        }
    }
}

/// Returns the login whose device limits a transfer through the server at `url`. A guest elsewhere
/// still uses this machine's line, and obeys the device of the last login.
fn governing_login(url: &str) -> Option<RegisteredServer> {
    if RegisteredServer::is_registered(url) || is_loopback_url(url) {
        return RegisteredServer::load(url).ok();
    }
    RegisteredServer::load(RegisteredServer::registered_urls().first()?).ok()
}

/// Escapes line breaks in an error. It may contain text from other participants.
fn escape_newlines(error: Error) -> Error {
    let message = error.to_string();
    if !message.contains('\n') {
        return error;
    }
    let line = Error::new(error.kind(), escape::line(&message)).with_code(error.code());
    match error.hint() {
        Some(hint) => line.with_hint(hint.to_owned()),
        None => line,
    }
}

/// Formats the name and size of an offer.
fn describe_offer(offer: &RoomTransfer) -> String {
    let files = if offer.file_count == 0 {
        String::new()
    } else {
        count(offer.file_count, "file") + ", "
    };
    format!(
        "{} ({files}{})",
        escape::line(&offer.filename),
        size(offer.file_size)
    )
}

/// Returns this user's room secret. If the secret cannot be saved, each command joins as a new
/// participant, which still works.
fn secret() -> [u8; 32] {
    let generated = random::array();
    let Some(folder) = config_directory() else {
        return generated;
    };
    let path = folder.join(SECRET_FILE);
    let mut options = std::fs::File::options();
    options.write(true).create_new(true).mode(0o600);
    // If a secret is already saved, this fails, and the saved secret is read below.
    let _ =
        std::fs::create_dir_all(folder).and_then(|()| options.open(&path)?.write_all(&generated));
    std::fs::read(path)
        .ok()
        .and_then(|saved| saved.try_into().ok())
        .unwrap_or(generated)
}

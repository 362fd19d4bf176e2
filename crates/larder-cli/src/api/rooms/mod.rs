//! `larder send` and `larder receive`: hand files from person to person, through a room at a server.
//! `larder_remote::room` does the work. `link` has the links to rooms.

mod link;
mod receive;
mod send;

pub use receive::ReceiveArgs;
pub use send::SendArgs;

use crate::actor;
use crate::cli::context::CliContext;
use crate::cli::output::{count, size};
use crate::cli::progress::Bar;
use crate::cli::{escape, interruption, output};
use crate::clock::tick;
use crate::config::paths::config_directory;
use crate::random;
use clap::Args;
use larder_core::{Error, Result};
use larder_messages::RoomTransfer;
use larder_remote::ApiClient;
use larder_remote::room::{RoomEvent, RoomSettings};
use larder_remote::transfer::TransferParts;
use link::RoomServer;
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The file with the secret that makes a command the same participant after a kill.
const SECRET_FILE: &str = "room-secret";
/// The error after a signal.
const INTERRUPTED: &str = "interrupted";

/// What both ends can choose.
#[derive(Args, Debug)]
struct RoomOptions {
    /// Name that the other side sees [default: that of your account]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Also work with programs that sign nothing, and send without end-to-end encryption. The server can then
    /// read and change the files
    #[arg(long)]
    plain: bool,
    /// Wait for a lost server as long as it takes, and not for ten minutes
    #[arg(long)]
    wait: bool,
}

/// A command that is about to enter a room.
struct Visit<'a> {
    context: &'a CliContext,
    options: &'a RoomOptions,
    server: &'a RoomServer,
    /// Gets each event after it was printed.
    watch: &'a dyn Fn(&RoomEvent<'_>),
}

impl Visit<'_> {
    /// Does `work` until it ends or the user interrupts it, and prints what happens.
    ///
    /// # Errors
    /// `Unavailable` after a signal; errors of `work`.
    fn run(
        &self,
        client: ApiClient,
        work: impl FnOnce(&ApiClient, RoomSettings<'_>) -> Result<()>,
    ) -> Result<()> {
        let client = Arc::new(client);
        let ended = client.clone();
        let was_interrupted = interruption::end_calls(Box::new(move || ended.end()))?;
        let bar = Bar::default();
        // Without a name, the server shows that of the account.
        let guest = self.server.is_guest.then(|| actor::name_of(actor::ids().0));
        let settings = RoomSettings {
            name: self.options.name.as_deref().or(guest.as_deref()).unwrap_or_default(),
            secret: secret(),
            is_plain: self.options.plain,
            waits: self.options.wait,
            random: random::fill,
            notify: &|event| {
                bar.end();
                self.print(&event);
                (self.watch)(&event);
            },
            parts: TransferParts { report: &|step| bar.show(step), tick, jitter: random::jitter },
        };
        let outcome = work(&client, settings);
        bar.end();
        if outcome.is_err() && was_interrupted.load(Ordering::Relaxed) {
            let advice = "what has arrived is kept: if the same files are sent again, only the rest moves";
            return Err(Error::unavailable(INTERRUPTED).advise(advice));
        }
        outcome.map_err(in_one_line)
    }

    /// Prints a line, or a line of JSON with the field `event`.
    fn print(&self, event: &RoomEvent<'_>) {
        // Names and reasons come from others, who must not add lines of their own.
        let print = |line: String, value| self.context.print(&escape::line(&line), &value);
        match *event {
            RoomEvent::Offered { code, offer } => {
                let link = self.server.link(code);
                let note = super::team_server::note_on(&link).or_else(|| link::note_on_certificate(&link));
                let mut text = format!("Offering {}\n\n  Code  {code}\n  Link  {link}\n\n", described(offer));
                text += &format!("Open the link in a browser, or run:\n  larder receive '{link}'\n");
                text += &format!("Where this server is known:\n  larder receive {code}");
                text.extend(note.map(|note| format!("\nNote: {note}")));
                let value = json!({
                    "event": "offered",
                    "code": code.to_string(),
                    "link": link,
                    "name": offer.filename,
                    "size_bytes": offer.file_size,
                    "note": note,
                });
                self.context.print(&text, &value);
                if !self.context.common.json && std::io::stdout().is_terminal() {
                    output::print(&link::qr_code(&code.link(&self.server.url, "")));
                }
            }
            RoomEvent::Accepted { other, transfer } => {
                let privacy = if transfer.sealed {
                    "end-to-end encrypted"
                } else {
                    "not end-to-end encrypted: the operator of the server could read it"
                };
                let value = json!({ "event": "accepted", "other": other, "encrypted": transfer.sealed });
                print(format!("Transfer of {} with {other}, {privacy}", described(transfer)), value);
            }
            RoomEvent::Delivered { other, is_verified } => {
                let how = if is_verified { "has received and verified" } else { "has downloaded" };
                print(
                    format!("{other} {how} it"),
                    json!({ "event": "delivered", "other": other, "verified": is_verified }),
                );
            }
            RoomEvent::Failed { other, why } => {
                let line =
                    format!("It has not arrived at {other}: {why}. The code still works; Ctrl-C ends it");
                print(line, json!({ "event": "failed", "other": other, "why": why }));
            }
            RoomEvent::Stored { path, transfer, received_bytes } => {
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

/// Escapes line breaks in an error. It may contain text from other participants.
fn in_one_line(error: Error) -> Error {
    let what = error.to_string();
    if !what.contains('\n') {
        return error;
    }
    let line = Error::new(error.kind(), escape::line(&what));
    match error.hint() {
        Some(hint) => line.advise(hint.to_owned()),
        None => line,
    }
}

/// Returns the name and the size of what is offered.
fn described(offer: &RoomTransfer) -> String {
    let files = if offer.file_count == 0 { String::new() } else { count(offer.file_count, "file") + ", " };
    format!("{} ({files}{})", escape::line(&offer.filename), size(offer.file_size))
}

/// Returns the secret of this user. If it cannot be kept, each command is a new participant, which works too.
fn secret() -> [u8; 32] {
    let new = random::array();
    let Some(folder) = config_directory() else { return new };
    let path = folder.join(SECRET_FILE);
    let mut options = std::fs::File::options();
    options.write(true).create_new(true).mode(0o600);
    let _ = std::fs::create_dir_all(folder).and_then(|()| options.open(&path)?.write_all(&new));
    std::fs::read(path).ok().and_then(|kept| kept.try_into().ok()).unwrap_or(new)
}

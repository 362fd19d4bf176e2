//! `larder send`: offers files in a room.

use super::super::access::ProjectAccess;
use super::link::{RoomAddress, RoomServer};
use super::{RoomOptions, RoomSession};
use crate::context::CliContext;
use crate::escape;
use crate::sync_state::own_files;
use clap::Args;
use larder_client::room::{OutgoingFiles, RoomEvent, SendOptions, send};
use larder_core::{ErrorCode, Result};
use larder_policy::Direction;
use larder_services::{HOME, Scopes};
use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;

/// Send files to another person with a code or link
///
/// The receiver runs `larder receive` or opens the link in a browser, and does not need an account.
/// The server relays the files without storing them. The command exits once one receiver has
/// everything.
#[derive(Args, Debug)]
pub struct SendArgs {
    /// Files and folders to send
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Use an existing room instead of creating one, for example to resume an interrupted transfer
    #[arg(long, value_name = "CODE|LINK")]
    room: Option<String>,
    /// Use a code of twelve words instead of four, which even a well-funded server operator cannot
    /// guess
    #[arg(long, conflicts_with = "room")]
    long_code: bool,
    /// Keep sending to more receivers until you press Ctrl-C
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    options: RoomOptions,
}

impl SendArgs {
    /// Offers the files, prints the code and link, and sends the files. Entries that are neither
    /// files nor folders are reported and skipped, and make the command exit with status 1.
    ///
    /// # Errors
    /// Errors from [`OutgoingFiles::list`] and [`send`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let address = self.room.as_deref().map(RoomAddress::parse).transpose()?;
        let (code, server_from_link) = match address {
            Some(RoomAddress { code, server }) => (Some(code), server),
            None => (None, None),
        };
        let files = self.list_files(context)?;
        let is_complete = files.skipped.is_empty();

        // Declared here because `access` borrows it.
        let api;
        let (server, access) = match server_from_link {
            Some(server) => (server, None),
            None => {
                api = self.options.server().find(context)?;
                let server = RoomServer::for_sender(&api)?;
                let access = match api.login() {
                    Some(login) => ProjectAccess::Device(login),
                    None => ProjectAccess::acquire(&api, HOME, Scopes::Read)?,
                };
                (server, Some(access))
            }
        };
        let client = match &access {
            Some(access) => access.connection()?,
            None => server.connection()?,
        };

        let is_delivered = Cell::new(false);
        let may_still_be_downloading = Cell::new(false);
        let on_event = &|event: &RoomEvent<'_>| {
            if let RoomEvent::Delivered { is_verified, .. } = event {
                is_delivered.set(true);
                if !is_verified {
                    may_still_be_downloading.set(true);
                }
            }
        };
        let options = SendOptions {
            code,
            has_long_code: self.long_code,
            can_create_room: !server.is_guest,
            keep_open: self.keep,
        };
        let session = RoomSession {
            context,
            options: &self.options,
            server: &server,
            direction: Direction::Up,
            on_event,
        };

        let sent = session.run(client, |client, settings| {
            send(client, settings, files, options)
        });
        match sent {
            // With `--keep`, Ctrl-C is the normal way to stop.
            Err(error)
                if self.keep && is_delivered.get() && error.code() == ErrorCode::Interrupted => {}
            sent => sent?,
        }

        if may_still_be_downloading.get() {
            // Revoking the app password would close the room before a browser has read the last
            // bytes. Let the password expire instead.
            std::mem::forget(access);
        }
        Ok(if is_complete {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    /// Lists the files to send, and warns about each one that is left out.
    fn list_files(&self, context: &CliContext) -> Result<OutgoingFiles> {
        let files = OutgoingFiles::list(&self.paths, &own_files(context))?;
        for (path, reason) in &files.skipped {
            eprintln!(
                "larder: skipped {}: {reason}",
                escape::line(&path.to_string_lossy())
            );
        }
        Ok(files)
    }
}

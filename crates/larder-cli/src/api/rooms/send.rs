//! `larder send`: offers files in a room.

use super::super::access::ProjectAccess;
use super::super::team_server::ServerOption;
use super::link::{RoomAddress, RoomServer};
use super::{RoomOptions, Visit};
use crate::cli::context::CliContext;
use crate::cli::escape;
use clap::Args;
use larder_core::Result;
use larder_remote::room::{RoomEvent, SendOptions, SentFiles, send};
use larder_team::{HOME, Scopes};
use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;

/// Send files and folders to another person, with a code or a link
///
/// The other person runs `larder receive`, or opens the link in a browser, and needs no account. The server
/// passes the files on, and stores nothing. The command ends when one receiver has everything.
#[derive(Args, Debug)]
pub struct SendArgs {
    /// Files and folders to send
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Use the room with this code or link in place of a new one, for example after an interruption
    #[arg(long, value_name = "CODE|LINK")]
    room: Option<String>,
    /// Go on sending to further receivers, until Ctrl-C
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    options: RoomOptions,
    #[command(flatten)]
    server: ServerOption,
}

impl SendArgs {
    /// Offers the files, prints the code and the link, and sends them. Names what is neither a file nor a
    /// folder, and then ends with 1.
    ///
    /// # Errors
    /// Errors from [`SentFiles::list`] and [`send`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let address = self.room.as_deref().map(RoomAddress::parse).transpose()?;
        let (code, linked) =
            address.map_or((None, None), |RoomAddress { code, server }| (Some(code), server));
        let files = self.list_files()?;
        let is_whole = files.left_out.is_empty();
        let team;
        let (server, access) = match linked {
            Some(server) => (server, None),
            None => {
                team = self.server.find(context)?;
                let server = RoomServer::for_sender(&team)?;
                let access = match team.login() {
                    Some(login) => ProjectAccess::Device(login),
                    None => ProjectAccess::find(&team, HOME, Scopes::Read)?,
                };
                (server, Some(access))
            }
        };
        let client = access.as_ref().map_or_else(|| server.connection(), ProjectAccess::connection)?;
        let is_delivered = Cell::new(false);
        let may_be_read = Cell::new(false);
        let watch = &|event: &RoomEvent<'_>| {
            if let RoomEvent::Delivered { is_verified, .. } = event {
                is_delivered.set(true);
                may_be_read.set(may_be_read.get() || !is_verified);
            }
        };
        let options = SendOptions { code, may_open: !server.is_guest, keeps: self.keep };
        let visit = Visit { context, options: &self.options, server: &server, watch };
        match visit.run(client, |client, settings| send(client, settings, files, options)) {
            // Ctrl-C is the usual end then.
            Err(error) if self.keep && is_delivered.get() && error.what() == super::INTERRUPTED => {}
            sent => sent?,
        }
        if may_be_read.get() {
            // The room would end with the app password, before a browser has its last bytes. That expires.
            std::mem::forget(access);
        }
        Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Lists the files to send, and warns about each one that is left out.
    fn list_files(&self) -> Result<SentFiles> {
        let files = SentFiles::list(&self.paths)?;
        for path in &files.left_out {
            let why = "it is neither a file nor a folder, or its name is not UTF-8";
            eprintln!("larder: {} is left out: {why}", escape::line(&path.to_string_lossy()));
        }
        Ok(files)
    }
}

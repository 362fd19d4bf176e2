//! `larder send`: offers files in a room, from this machine or from the drive.

use super::super::access::ProjectAccess;
use super::super::team_server::ServerOption;
use super::link::{RoomAddress, RoomServer};
use super::{RoomOptions, Visit};
use crate::cli::context::CliContext;
use crate::cli::escape;
use crate::cli::project_path::{ProjectPath, ProjectSource, is_on_this_machine};
use crate::cli::target::DriveTarget;
use crate::control::client;
use clap::Args;
use larder_core::{Error, ErrorKind, Result};
use larder_remote::room::{OfferSource, RoomEvent, SendOptions, SentFiles, send};
use larder_team::{HOME, Scopes};
use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

/// Send files and folders to another person, with a code or a link
///
/// The other person runs `larder receive`, or opens the link in a browser, and needs no account. The server
/// passes the files on, and stores nothing. The command ends when one receiver has everything.
#[derive(Args, Debug)]
pub struct SendArgs {
    /// Files and folders. A single one in a mount, or one such as photos/2026, is sent by the server from the
    /// drive: without an upload, and without end-to-end encryption
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Use the room with this code or link in place of a new one, for example after an interruption
    #[arg(long, value_name = "CODE|LINK")]
    room: Option<String>,
    /// Go on sending to further receivers, until Ctrl-C
    #[arg(long)]
    keep: bool,
    /// End at once, and let the server go on offering what is in the drive
    #[arg(long, conflicts_with_all = ["keep", "from_here"])]
    stay: bool,
    /// Read a path in a mount on this machine, and so send it end-to-end encrypted
    #[arg(long)]
    from_here: bool,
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
    /// `Invalid` for `--stay` with files of this machine; errors from [`SentFiles::list`] and [`send`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let address = self.room.as_deref().map(RoomAddress::parse).transpose()?;
        let (code, linked) =
            address.map_or((None, None), |RoomAddress { code, server }| (Some(code), server));
        let in_drive = self.in_drive(context, linked.as_ref())?;
        let source = self.source(in_drive.as_ref())?;
        let is_whole = !matches!(&source, OfferSource::Files(files) if !files.left_out.is_empty());
        let team;
        let (server, access) = match linked {
            Some(server) => (server, None),
            None => {
                team = in_drive
                    .as_ref()
                    .map_or_else(|| self.server.find(context), |at| self.server.find_for(context, at))?;
                let server = RoomServer::for_sender(&team)?;
                let access = match (&in_drive, team.login()) {
                    (None, Some(login)) => ProjectAccess::Device(login),
                    (None, None) => ProjectAccess::find(&team, HOME, Scopes::Read)?,
                    (Some(at), _) => {
                        ProjectAccess::find(&team, &at.project, Scopes::Read).map_err(|e| self.missing(e))?
                    }
                };
                (server, Some(access))
            }
        };
        let client = access.as_ref().map_or_else(|| server.connection(), ProjectAccess::connection)?;
        let is_delivered = Cell::new(false);
        let may_be_read = Cell::new(self.stay);
        let watch = &|event: &RoomEvent<'_>| {
            if let RoomEvent::Delivered { is_verified, .. } = event {
                is_delivered.set(true);
                may_be_read.set(may_be_read.get() || !is_verified);
            }
        };
        let options = SendOptions { code, may_open: !server.is_guest, keeps: self.keep };
        let visit = Visit { context, options: &self.options, server: &server, watch };
        match visit.run(client, |client, settings| send(client, settings, source, options)) {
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

    /// Returns the place of the only path in the drive, if the server of the room can send it from there.
    fn in_drive(&self, context: &CliContext, linked: Option<&RoomServer>) -> Result<Option<ProjectPath>> {
        let [path] = &self.paths[..] else { return Ok(None) };
        let Some(text) = path.to_str().filter(|_| !self.from_here) else { return Ok(None) };
        // A symbolic link in a mount may lead out of it.
        let Ok(real) = path.canonicalize() else {
            return if is_on_this_machine(text) { Ok(None) } else { ProjectPath::parse(text).map(Some) };
        };
        let Some(data) = DriveTarget::resolve(&real).ok().and_then(|target| target.source) else {
            return Ok(None);
        };
        let Some(place) = real.to_str().and_then(|real| ProjectPath::parse(real).ok()) else {
            return Ok(None);
        };
        if linked.is_some_and(|server| place.source != Some(ProjectSource::Server(server.url.clone()))) {
            return Ok(None);
        }
        // Otherwise the receiver would get an older version than the user sees.
        let status = client::status(&context.store_in(Some(data))?)?;
        let is_current =
            status.is_some_and(|status| status.not_sent.is_none_or(|unsent| unsent.changes == 0));
        if !is_current && self.stay {
            let advice = "wait for them with `larder admin push --wait`";
            return Err(Error::unavailable("the server lacks changes of this mount").advise(advice));
        }
        Ok(is_current.then_some(place))
    }

    /// Lists the files, unless they are `in_drive`. Names what is left out.
    fn source(&self, in_drive: Option<&ProjectPath>) -> Result<OfferSource> {
        if let Some(ProjectPath { project, path, .. }) = in_drive {
            return Ok(OfferSource::Drive { project: project.clone(), path: path.clone(), stays: self.stay });
        }
        if self.stay {
            let advice = "`larder copy` puts files there";
            return Err(Error::invalid("--stay needs one file or folder that is in the drive").advise(advice));
        }
        let files = SentFiles::list(&self.paths)?;
        for path in &files.left_out {
            let why = "it is neither a file nor a folder, or its name is not UTF-8";
            eprintln!("larder: {} is left out: {why}", escape::line(&path.to_string_lossy()));
        }
        Ok(OfferSource::Files(Arc::new(files)))
    }

    /// Explains why a path was taken for one of a project that does not exist.
    fn missing(&self, error: Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound => {
                let what = format!("{} is not on this machine, nor in a project", self.paths[0].display());
                Error::not_found(what).advise("check the name, and the folder that you are in")
            }
            _ => error,
        }
    }
}

//! `larder receive`: gets what a sender offers in a room.

use super::super::team_server::ServerOption;
use super::link::{RoomAddress, RoomServer};
use super::{RoomOptions, Visit};
use crate::cli::context::CliContext;
use clap::Args;
use larder_core::{Error, Result};
use larder_remote::room::receive;
use std::path::Path;
use std::process::ExitCode;

/// Receive what another person sends, by its code or its link
///
/// With a link, this machine needs no account. After an interruption, the same command receives only what is
/// missing. Files appear once all of them are verified, and never replace others.
#[derive(Args, Debug)]
#[command(override_usage = "larder receive [OPTIONS] <CODE|LINK> [DIR]")]
pub struct ReceiveArgs {
    /// The code or the link, and then perhaps the folder for the files [default: the current directory]
    #[arg(value_name = "CODE|LINK", required = true)]
    words: Vec<String>,
    #[command(flatten)]
    options: RoomOptions,
    #[command(flatten)]
    server: ServerOption,
}

impl ReceiveArgs {
    /// Receives the files, and prints where they are.
    ///
    /// # Errors
    /// `Invalid` for what is not a code; errors from [`receive`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (RoomAddress { code, server }, dir) = split(&self.words)?;
        let server = match server {
            Some(server) => server,
            None => self.server.find(context).and_then(|known| RoomServer::for_receiver(&known)).map_err(
                |error| {
                    error.advise("a code needs a server that this machine knows: use the link in its place")
                },
            )?,
        };
        let visit = Visit { context, options: &self.options, server: &server, watch: &|_| {} };
        visit.run(server.connection()?, |client, settings| receive(client, settings, code, dir))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the room and the folder. A code that is typed with spaces is several arguments.
fn split(words: &[String]) -> Result<(RoomAddress, &Path)> {
    let (last, before) = words.split_last().ok_or_else(|| Error::invalid("the code is missing"))?;
    match RoomAddress::parse(&before.join(" ")) {
        Ok(address) => Ok((address, Path::new(last))),
        Err(error) if before.len() == 1 && (before[0].contains('-') || before[0].contains('/')) => Err(error),
        Err(_) => Ok((RoomAddress::parse(&words.join(" "))?, Path::new("."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_follows_the_four_words() {
        for (line, expected) in [
            ("4827-apple-fox-river-stone", Some(".")),
            ("4827 Apple fox river stone", Some(".")),
            ("4827 apple fox river stone zoo", Some("zoo")),
            ("https://box/rooms/4827#apple-fox-river-stone /tmp", Some("/tmp")),
            ("4827-apple-fox-river stone", None),
            ("4827 apple", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(split(&words).ok().map(|(_, dir)| dir), expected.map(Path::new), "{line}");
        }
    }
}

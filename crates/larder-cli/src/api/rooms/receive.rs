//! `larder receive`: downloads the files offered in a room.

use super::link::{RoomAddress, RoomServer};
use super::{RoomOptions, RoomSession};
use crate::context::CliContext;
use crate::prompt;
use clap::Args;
use larder_client::room::{Consent, ReceiveOptions, receive};
use larder_core::{Error, Result};
use larder_policy::Direction;
use std::path::Path;
use std::process::ExitCode;

/// Receive files that someone is sending, by code or link
///
/// With a link, you do not need an account. In a terminal, the command shows each offer and asks
/// whether to accept it. Otherwise it accepts only the first offer. If the transfer is interrupted,
/// run the same command again to resume it. Files appear once all of them are verified, and never
/// overwrite existing files.
#[derive(Args, Debug)]
#[command(override_usage = "larder receive [OPTIONS] [CODE|LINK] [DIR]")]
pub struct ReceiveArgs {
    /// Room code or link, optionally followed by a destination folder [default: the current
    /// directory]. If the code is omitted or -, it is read from standard input, which hides it from
    /// other users of this machine
    #[arg(value_name = "CODE|LINK")]
    words: Vec<String>,
    /// Accept all offers without asking
    #[arg(long)]
    yes: bool,
    /// Let the sender mark files as executable
    #[arg(long)]
    allow_executables: bool,
    #[command(flatten)]
    options: RoomOptions,
}

impl ReceiveArgs {
    /// Receives the files and prints where they were saved.
    ///
    /// # Errors
    /// `Invalid` for a malformed code; errors from [`receive`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let mut words = self.words;
        if words.first().is_none_or(|first| first == "-") {
            let question = if prompt::is_interactive() {
                "Code or link: "
            } else {
                ""
            };
            let answer = prompt::answer(question)?;
            match words.first_mut() {
                Some(first) => *first = answer,
                None => words.push(answer),
            }
        }

        let (RoomAddress { code, server }, dir) = parse_room_and_folder(&words)?;
        let server = match server {
            Some(server) => server,
            None => self
                .options
                .server()
                .find(context)
                .and_then(|api_server| RoomServer::for_receiver(&api_server))
                .map_err(|error| {
                    error.with_hint(
                        "a code only works if this machine is logged in to the server: use the \
                         link instead",
                    )
                })?,
        };

        let session = RoomSession {
            context,
            options: &self.options,
            server: &server,
            direction: Direction::Down,
            on_event: &|_| {},
        };
        let consent = if self.yes {
            Consent::All
        } else if prompt::is_interactive() {
            Consent::Ask(|| prompt::confirm("Accept? [y/N] ").unwrap_or(false))
        } else {
            Consent::First
        };
        let options = ReceiveOptions {
            dir,
            consent,
            allows_executables: self.allow_executables,
        };

        session.run(server.connection()?, |client, settings| {
            receive(client, settings, code, options)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Splits the arguments into a room and a destination folder. A code typed with spaces spans
/// several arguments.
fn parse_room_and_folder(words: &[String]) -> Result<(RoomAddress, &Path)> {
    let (last, leading) = words
        .split_last()
        .ok_or_else(|| Error::invalid("the code is missing"))?;
    let looks_like_code_or_link = matches!(leading, [only] if only.contains(['-', '/']));
    match RoomAddress::parse(&leading.join(" ")) {
        Ok(address) => Ok((address, Path::new(last))),
        Err(error) if looks_like_code_or_link => Err(error),
        // No folder was given, so the last argument is part of the code.
        Err(_) => Ok((RoomAddress::parse(&words.join(" "))?, Path::new("."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_argument_follows_the_four_word_code() {
        for (line, expected) in [
            ("4827-apple-fox-river-stone", Some(".")),
            ("4827 Apple fox river stone", Some(".")),
            ("4827 apple fox river stone zoo", Some("zoo")),
            (
                "https://box/rooms/4827#apple-fox-river-stone /tmp",
                Some("/tmp"),
            ),
            ("4827-apple-fox-river stone", None),
            ("4827 apple", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(
                parse_room_and_folder(&words).ok().map(|(_, dir)| dir),
                expected.map(Path::new),
                "{line}"
            );
        }
    }
}

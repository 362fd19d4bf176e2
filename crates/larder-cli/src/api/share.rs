//! `larder share`: gives a file or a folder of a project to people without an account, by a link.

use super::team_server::{Described, ServerOption, TeamServer};
use super::{end, expiry};
use crate::cli::context::CliContext;
use crate::cli::output::{Fields, Table, count};
use crate::cli::project_path::ProjectPath;
use clap::{Args, Subcommand};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::{NewShare, Share, ShareKind};
use larder_team::generated_password;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Share files by links, for people without an account
#[derive(Args, Debug)]
pub struct ShareArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: ShareCommand,
}

/// Subcommands of `larder share`.
#[derive(Subcommand, Debug)]
enum ShareCommand {
    /// Make a link to a file or folder
    Create(CreateArgs),
    /// List the links of a project
    List {
        /// Name or id of the project [default: the only one]
        project: Option<String>,
    },
    /// Remove a link, which then opens nothing
    Revoke {
        /// Name or id of the project
        project: String,
        /// Its id, as shown by `larder share list`
        id: String,
    },
}

/// Arguments of `larder share create`.
#[derive(Args, Debug)]
struct CreateArgs {
    /// File or folder, in a mount or in a project, such as photos/2024
    path: String,
    /// Let people add files to the folder, but see nothing in it
    #[arg(long)]
    upload: bool,
    /// Let people add files to the folder, and see it
    #[arg(long, conflicts_with = "upload")]
    both: bool,
    /// When it ends, such as 7d or 2027-11-20 [default: when it is revoked]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Protect it with a password, which is generated and shown only once
    #[arg(long)]
    password: bool,
    /// Protect it with a password from standard input
    #[arg(long, conflicts_with = "password")]
    password_stdin: bool,
    /// Maximum number of downloads [default: no limit]
    #[arg(long, value_name = "N", conflicts_with = "upload")]
    downloads: Option<u64>,
    /// Maximum number of files that people can add, with --upload or --both [default: 10000]
    #[arg(long, value_name = "N")]
    files: Option<u64>,
}

impl ShareArgs {
    /// Makes, lists or removes share links.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed; errors of the calls, and from reading the password.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let place = match &self.command {
            ShareCommand::Create(CreateArgs { path: place, .. })
            | ShareCommand::Revoke { project: place, .. } => Some(place),
            ShareCommand::List { project } => project.as_ref(),
        };
        let place = place.map(|place| ProjectPath::parse(place)).transpose()?;
        let (server, project, path) = match place {
            Some(place) => (self.server.find_for(context, &place)?, place.project, place.path),
            None => {
                let server = self.server.find(context)?;
                let project = server.only_project()?;
                (server, project, String::new())
            }
        };
        let shares = format!("{}/shares", server.project(&project)?);
        match self.command {
            ShareCommand::Create(new) => {
                let mut created = new.create(&server, &shares, &path)?;
                let note = server.complete_link(&mut created);
                context.show(&created, |share: Described<Share>| {
                    created_share(&share.entry, share.added("generated_password"), note)
                })?;
            }
            ShareCommand::List { .. } => {
                context.show_entries(&Value::Array(server.list(&shares)?), listed)?;
            }
            ShareCommand::Revoke { id, .. } => {
                server.ask("DELETE", &format!("{shares}/{}", encoded(&id)), None)?;
                context.print(&format!("Removed {id}"), &json!({ "id": id }));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl CreateArgs {
    /// Makes a link to `path` with a call to `shares`.
    fn create(self, server: &TeamServer, shares: &str, path: &str) -> Result<Value> {
        let Self { upload, both, expires, password, password_stdin, downloads, files, .. } = self;
        let expires = expiry(expires.as_deref())?;
        let generated = password.then(|| generated_password(crate::random::fill));
        let password = if password_stdin { Some(server.new_password()?) } else { generated.clone() };
        let kind = match (upload, both) {
            (true, _) => ShareKind::Upload,
            (_, true) => ShareKind::Both,
            _ => ShareKind::Read,
        };
        let new = json!(NewShare {
            path: path.to_owned(),
            kind: Some(kind),
            expires,
            password,
            downloads,
            files,
            parcel: None
        });
        let mut created = server.ask("POST", shares, Some(new))?;
        if let Some(password) = generated {
            created["generated_password"] = json!(password);
        }
        Ok(created)
    }
}

fn created_share(share: &Share, generated: Option<&str>, note: Option<&str>) -> String {
    let link = share.link.as_deref().unwrap_or_default();
    let server = if link.starts_with('/') { "https://HOST:PORT" } else { "" };
    let mut fields = Fields::default();
    fields.add("Link", format!("{server}{link}"));
    if let Some(password) = generated {
        fields.add("Password", format!("{password} (shown only now)"));
    }
    fields.add("Opens", path(share));
    fields.add("Allows", abilities(share));
    fields.add("Expires", end(share.expires.as_deref()));
    fields.add("Id", &share.id);
    fields.add_each("Note", note);
    fields.to_string()
}

fn listed(shares: &[Share]) -> String {
    if shares.is_empty() {
        return "No share links: `larder share create` makes one\n".to_owned();
    }
    let mut table = Table::new(["Id", "Opens", "Allows", "Password", "Expires", "Made by"]);
    for share in shares {
        let password = if share.password { "yes" } else { "no" };
        let Share { id, by, .. } = share;
        table.add([
            id.clone(),
            path(share),
            abilities(share),
            password.into(),
            end(share.expires.as_deref()),
            by.clone(),
        ]);
    }
    table.to_string()
}

fn path(share: &Share) -> String {
    share.path.as_ref().map_or_else(|| "(deleted)".to_owned(), |path| format!("/{path}"))
}

fn abilities(share: &Share) -> String {
    let downloads =
        share.downloads.map_or_else(|| "downloads".to_owned(), |left| count(left, "more download"));
    match share.files.map(|files| format!("up to {}", count(files, "upload"))) {
        Some(uploads) if share.kind == ShareKind::Both => format!("{downloads}, {uploads}"),
        Some(uploads) => uploads,
        None => downloads,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::team::team_server::entry;

    #[test]
    fn a_share_link_is_listed_without_its_secret() {
        let created: Share = entry(json!({
            "id": "0123",
            "path": "a\u{1b}b",
            "by": "anna",
            "expires": null,
            "password": true,
            "downloads": 1000,
            "link": "/s/SECRET",
        }));
        assert_eq!(
            created_share(&created, Some("hidden"), Some("a")),
            "Link      https://HOST:PORT/s/SECRET\nPassword  hidden (shown only now)\n\
             Opens     /a\\x1bb\nAllows    1,000 more downloads\nExpires   never\nId        0123\n\
             Note      a\n"
        );
        let upload = Share { files: Some(2000), expires: Some("soon".into()), ..Share::default() };
        assert_eq!(
            listed(&[created, upload]),
            "Id    Opens      Allows                Password  Expires  Made by\n\
             0123  /a\\x1bb    1,000 more downloads  yes       never    anna\n\
             \x20     (deleted)  up to 2,000 uploads   no        soon\n"
        );
    }
}

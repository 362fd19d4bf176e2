//! `larder share`: manages share links, which give people without an account access to a file or
//! folder.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use super::folders::{self, PathArgument};
use super::{format_expiry, local_folder, parse_expiry, parse_size, readers, unsent};
use crate::context::CliContext;
use crate::location::is_local_path;
use crate::named_path::NamedPath;
use crate::output::{Fields, Table, count, size};
use crate::project_path::ProjectPath;
use crate::prompt;
use clap::{Args, Subcommand};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorCode, Result};
use larder_rest_proto::{NewShare, Share, ShareKind};
use larder_services::generate_password;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// What `share list PATH` prints if it finds nothing.
const NO_LINKS_AT_PATH: &str = "No share links lead there. `larder share readers` also finds links to items \
    inside it, and to shared copies.\n";

/// Share files with a link that works without an account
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
    /// Add a share link for a file or folder
    ///
    /// On a device that is logged in to a server, this asks for your password, so that a stolen
    /// device cannot create links that keep working after the device is removed.
    Add(CreateArgs),
    /// List share links
    ///
    /// For a file or folder, lists the working links of all members that reach it, including links
    /// to the folders above it.
    List {
        /// Project, or a file or folder in a project [default: all your projects]
        path: Option<PathBuf>,
    },
    /// Show who can read a file or folder
    ///
    /// Lists the members of its project, the open invitations, and the working links of all members:
    /// to the item, to folders above it, to shared copies, and to items inside it.
    Readers {
        /// A path in a mount or a synced folder, or a project path such as photos/2024
        path: String,
    },
    /// Show the link that you have created for viewing a file or folder
    Show {
        /// A path in a mount or a synced folder, or a project path such as photos/2024
        path: String,
        /// Show the server's versions of items that this machine ignores, without asking
        #[arg(long)]
        reveal_ignored: bool,
    },
    /// Remove a share link
    Remove {
        /// Project name or ID
        project: String,
        /// Link ID, as shown by `larder share list`
        id: String,
    },
}

/// Arguments of `larder share add`.
#[derive(Args, Debug)]
struct CreateArgs {
    /// File or folder to share: a path in a mount or a synced folder, or a project path such as
    /// photos/2024
    path: String,
    /// Let people upload files to the folder without seeing its contents
    #[arg(long)]
    upload: bool,
    /// Let people both view the folder and upload files to it
    #[arg(long, conflicts_with = "upload")]
    both: bool,
    /// Share a whole project without asking
    #[arg(long)]
    yes: bool,
    /// Show files that guests have added through an upload-only link, without asking
    #[arg(long, conflicts_with = "upload")]
    reveal_uploads: bool,
    /// Show the server's versions of items that this machine ignores, without asking
    #[arg(long, conflicts_with = "upload")]
    reveal_ignored: bool,
    /// When the link expires, such as 7d, 2027-11-20 or never [default: 30d]
    #[arg(long, value_name = "TIME", help_heading = "Restrictions")]
    expires: Option<String>,
    /// Protect the link with a generated password, which is shown only once
    #[arg(long, help_heading = "Restrictions")]
    password: bool,
    /// Protect the link with a password read from standard input
    #[arg(long, conflicts_with = "password", help_heading = "Restrictions")]
    password_stdin: bool,
    /// Maximum number of downloads [default: no limit]
    #[arg(long, value_name = "N", conflicts_with = "upload")]
    #[arg(help_heading = "Restrictions")]
    downloads: Option<u64>,
    /// Maximum number of uploaded files, with --upload or --both [default: 10000]
    #[arg(long, value_name = "N", help_heading = "Restrictions")]
    files: Option<u64>,
    /// Maximum total size of the uploaded files, with --upload or --both [default: 10GiB]
    #[arg(long, value_name = "SIZE", help_heading = "Restrictions")]
    size: Option<String>,
}

impl ShareArgs {
    /// Creates, shows, lists or revokes share links.
    ///
    /// # Errors
    /// `Invalid` for a malformed time; errors from the requests and from reading the password.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let path = match &self.command {
            ShareCommand::Add(CreateArgs { path, .. })
            | ShareCommand::Readers { path }
            | ShareCommand::Show { path, .. } => {
                match local_folder::find(context, &self.server, Path::new(path))? {
                    Some(path) => path,
                    None => PathArgument::parse(path)?,
                }
            }
            // A name means the project even inside a mount.
            ShareCommand::Remove { project, .. }
                if !project.contains('/') && !is_local_path(project) =>
            {
                PathArgument::project(project.clone())
            }
            ShareCommand::Remove { project, .. } => PathArgument::parse(project)?,
            ShareCommand::List { path } => {
                list(context, &self.server, path.as_deref())?;
                return Ok(ExitCode::SUCCESS);
            }
        };
        let target = &path.target;
        let server = self.server.find_for(context, target)?;
        let shares_path = format!("{}/shares", server.project_api_path(&target.project)?);

        match self.command {
            ShareCommand::Add(args) => {
                unsent::send_changes(context, &server, &args.path, target)?;
                if target.path.trim_matches('/').is_empty() && !args.upload && !args.yes {
                    confirm_whole_project(&args.path)?;
                }
                if !args.upload && !args.reveal_ignored {
                    unsent::confirm_unsynced(context, &server, target)?;
                }

                let mut created = args.create(&server, &shares_path, &target.path)?;
                let note = server.make_link_absolute(&mut created);
                context.show(&created, |share: ApiObject<Share>| {
                    let password = share.added_field("generated_password");
                    format_created(&share.entry, path.named(), password, note)
                })?;
            }
            ShareCommand::Show {
                path: argument,
                reveal_ignored,
            } => {
                unsent::send_changes(context, &server, &argument, target)?;
                show_own(context, server, &shares_path, &path, reveal_ignored)?;
            }
            ShareCommand::Readers { .. } => {
                readers::show(context, &server, target, path.named())?;
            }
            ShareCommand::Remove { id, .. } => {
                server.request("DELETE", &format!("{shares_path}/{}", encoded(&id)), None)?;
                context.print(&format!("Removed {id}"), &json!({ "id": id }));
            }
            ShareCommand::List { .. } => unreachable!("the list was printed above"),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl CreateArgs {
    /// Creates a link to `path` by posting to the API path `shares_path`.
    fn create(self, server: &ApiServer, shares_path: &str, path: &str) -> Result<Value> {
        let Self {
            upload,
            both,
            expires,
            password: wants_generated_password,
            password_stdin,
            downloads,
            files,
            size,
            reveal_uploads,
            ..
        } = self;

        let upload_bytes = size.as_deref().map(parse_size).transpose()?;
        let expires = match expires.as_deref() {
            None => None,
            Some("never") => Some(None),
            time => Some(parse_expiry(time)?),
        };

        let generated =
            wants_generated_password.then(|| generate_password(larder_system::random::fill));
        let password = if password_stdin {
            Some(server.new_password()?)
        } else {
            generated.clone()
        };

        let kind = match (upload, both) {
            (true, _) => ShareKind::Upload,
            (_, true) => ShareKind::Both,
            _ => ShareKind::Read,
        };
        let mut request = NewShare {
            path: path.to_owned(),
            kind: Some(kind),
            expires,
            password,
            downloads,
            files,
            upload_bytes,
            parcel: None,
            reveal_uploads: reveal_uploads.then_some(true),
        };

        let mut created = match server.request("POST", shares_path, Some(json!(request))) {
            Err(error) if error.code() == ErrorCode::UploadsWouldBeReadable => {
                confirm_revealing_uploads(error)?;
                request.reveal_uploads = Some(true);
                server.request("POST", shares_path, Some(json!(request)))?
            }
            created => created?,
        };
        if let Some(password) = generated {
            created["generated_password"] = json!(password);
        }
        Ok(created)
    }
}

/// Asks whether to create a link that the server has refused with `error`.
fn confirm_revealing_uploads(error: Error) -> Result<()> {
    let consequence = crate::escape::line(error.message()).into_owned();
    let question = format!(
        "{consequence}.\nThey were told that other guests cannot see them. Create the link? [y/N] "
    );
    if prompt::confirm(&question)? {
        return Ok(());
    }
    Err(error.with_hint("move those files elsewhere first, or pass `--reveal-uploads`"))
}

fn confirm_whole_project(project: &str) -> Result<()> {
    let consequence = format!(
        "{project} is a whole project, so the link opens all of its present and future files"
    );
    if prompt::confirm(&format!("{consequence}.\nCreate the link? [y/N] "))? {
        return Ok(());
    }
    Err(Error::invalid(consequence).with_hint("name a file or folder in it, or pass `--yes`"))
}

/// Prints the user's newest link for viewing a path. Asks for the password only if there is one.
fn show_own(
    context: &CliContext,
    server: ApiServer,
    shares_path: &str,
    argument: &PathArgument,
    reveal_ignored: bool,
) -> Result<()> {
    let named = argument.named();
    let path = named.path;
    let find = |server: &ApiServer| {
        let mut shares: Vec<Share> =
            server.list(&format!("{shares_path}?path={}", encoded(path)))?;
        shares.retain(|share| {
            let is_own =
                share.link.is_some() || server.login().is_some_and(|login| login.user == share.by);
            // A link with a password or a download limit was meant for particular people.
            let is_reusable =
                share.kind == ShareKind::Read && !share.password && share.downloads.is_none();
            is_own && is_reusable && share.path.as_deref() == Some(path)
        });

        let newest = shares
            .into_iter()
            .max_by_key(|share| share.created_at.clone());
        newest.ok_or_else(|| {
            Error::not_found(format!("you have no link to {}", named.argument.display()))
                .with_hint("add one with `larder share add`")
        })
    };
    find(&server)?;
    if !reveal_ignored {
        unsent::confirm_unsynced(context, &server, &argument.target)?;
    }

    // The server reveals a link only to those who could create it.
    let server = server.with_password();
    let mut share = json!(find(&server)?);
    let note = server.make_link_absolute(&mut share);
    context.show(&share, |share: ApiObject<Share>| {
        format_created(&share.entry, named, None, note)
    })
}

/// Prints the links that reach `path`, or else those of all projects of which the user is a member.
fn list(context: &CliContext, option: &ServerOption, path: Option<&Path>) -> Result<()> {
    let folders = if let Some(path) = path
        && let Some(synced) = local_folder::find(context, option, path)?
    {
        vec![synced]
    } else {
        folders::expand(context, option, path)?
    };
    let mut shares = Vec::new();
    let mut arguments = Vec::new();
    for folder in &folders {
        let ProjectPath { project, path, .. } = &folder.target;
        let server = option.find_for(context, &folder.target)?;
        let project_path = server.project_api_path(project)?;
        let mut request = format!("{project_path}/shares");
        if !path.is_empty() {
            request += &format!("?path={}", encoded(path));
        }

        let id = server.request("GET", &project_path, None)?["id"].take();
        for share in server.list::<ApiObject<Share>>(&request)? {
            // A link to shared copies of photos may belong to another project.
            let other_project = if id == share.entry.project {
                None
            } else {
                let request = format!("/api/projects/{}", encoded(&share.entry.project));
                let other = server.request("GET", &request, None)?;
                other["name"].as_str().map(PathBuf::from)
            };
            arguments.push((folder.named(), other_project));
            shares.push(share);
        }
    }

    let listed = shares.iter().map(|share| json!(share)).collect();
    let named = arguments.iter().map(|(named, other)| match other {
        Some(argument) => NamedPath { argument, path: "" },
        None => *named,
    });
    let rows: Vec<_> = named
        .zip(shares.into_iter().map(|share| share.entry))
        .collect();
    context.show(&listed, |_: Value| match path {
        Some(_) if rows.is_empty() => NO_LINKS_AT_PATH.to_owned(),
        _ => format_shares(&rows),
    })
}

fn format_created(
    share: &Share,
    named: NamedPath<'_>,
    generated: Option<&str>,
    note: Option<&str>,
) -> String {
    let link = share.link.as_deref().unwrap_or_default();
    let server = if link.starts_with('/') {
        "https://HOST:PORT"
    } else {
        ""
    };
    let mut fields = Fields::default();
    fields.add("Link", format!("{server}{link}"));
    if let Some(password) = generated {
        fields.add("Password", format!("{password} (shown only once)"));
    }
    fields.add("Opens", format_path(share, named));
    fields.add("Allows", format_permissions(share));
    fields.add("Expires", format_expiry(share.expires.as_deref()));
    fields.add("ID", &share.id);
    fields.add_each("Note", note);
    fields.to_string()
}

/// Formats a table of links, each with a path in its project.
fn format_shares(shares: &[(NamedPath<'_>, Share)]) -> String {
    if shares.is_empty() {
        return "No share links. Add one with `larder share add`.\n".to_owned();
    }
    let mut table = Table::new(["ID", "Opens", "Allows", "Password", "Expires", "Created by"]);
    for (named, share) in shares {
        let password = if share.password { "yes" } else { "no" };
        let Share { id, by, .. } = share;
        let mut allows = format_permissions(share);
        if share.inactive {
            allows += " (inactive)";
        } else if share.withdrawn > 0 {
            allows += &format!(" ({} withdrawn)", count(share.withdrawn, "photo"));
        }
        table.add([
            id.clone(),
            format_path(share, *named),
            allows,
            password.into(),
            format_expiry(share.expires.as_deref()),
            by.clone(),
        ]);
    }
    table.to_string()
}

fn format_path(share: &Share, named: NamedPath<'_>) -> String {
    match (&share.path, &share.former_path) {
        (Some(path), _) => named.pasteable(path),
        (None, Some(path)) => format!("{} (ended)", named.pasteable(path)),
        (None, None) => format!("(deleted) in {}", named.pasteable("")),
    }
}

fn format_permissions(share: &Share) -> String {
    let downloads = match share.downloads {
        Some(remaining) => count(remaining, "more download"),
        None => "downloads".to_owned(),
    };
    // Only links that allow uploads have a file limit.
    let Some(max_uploads) = share.files else {
        return downloads;
    };

    let mut uploads = format!("up to {}", count(max_uploads, "upload"));
    if let Some(bytes) = share.upload_bytes {
        uploads += &format!(" ({})", size(bytes));
    }
    if share.kind == ShareKind::Both {
        format!("{downloads}, {uploads}")
    } else {
        uploads
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::entry;

    #[test]
    fn share_list_omits_the_secret() {
        let created: Share = entry(json!({
            "id": "0123",
            "path": "a\u{1b}b",
            "by": "anna",
            "expires": null,
            "password": true,
            "downloads": 1000,
            "link": "/s/SECRET",
        }));
        let named = NamedPath {
            argument: Path::new("home"),
            path: "",
        };
        assert_eq!(
            format_created(&created, named, Some("hidden"), Some("a")),
            "Link      https://HOST:PORT/s/SECRET\nPassword  hidden (shown only once)\n\
             Opens     'home/a\\x1bb'\nAllows    1,000 more downloads\nExpires   never\n\
             ID        0123\nNote      a\n"
        );
        let upload = Share {
            files: Some(2000),
            expires: Some("soon".into()),
            ..Share::default()
        };
        assert_eq!(
            format_shares(&[(named, created), (named, upload)]),
            "ID    Opens              Allows                Password  Expires  Created by\n\
             0123  'home/a\\x1bb'      1,000 more downloads  yes       never    anna\n\
             \x20     (deleted) in home  up to 2,000 uploads   no        soon\n"
        );
    }
}

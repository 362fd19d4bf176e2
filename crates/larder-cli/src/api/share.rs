//! `larder share`: manages share links, which give people without an account access to a file or
//! folder.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use super::folders::{self, PathArgument};
use super::{format_expiry, parse_expiry, parse_size};
use crate::context::CliContext;
use crate::named_path::NamedPath;
use crate::output::{Fields, Table, count, size};
use crate::project_path::ProjectPath;
use crate::{device_process, escape, prompt, screen, target};
use clap::{Args, Subcommand};
use larder_core::percent::encoded;
use larder_core::{Error, ErrorCode, Result};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_device::credentials::RegisteredServer;
use larder_device::folders::stored;
use larder_rest_proto::{DeviceFolder, FolderState, NewShare, Share, ShareKind};
use larder_services::generate_password;
use larder_system::clock::tick;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for a mount to send the changes that a link would otherwise miss.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// Show the link that you have created for viewing a file or folder
    Show {
        /// A path in a mount, or a project path such as photos/2024
        path: String,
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
    /// File or folder to share: a path in a mount, or a project path such as photos/2024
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
    /// When the link expires, such as 7d, 2027-11-20 or never
    #[arg(long, value_name = "TIME", default_value = "30d")]
    #[arg(help_heading = "Restrictions")]
    expires: String,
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
            | ShareCommand::Remove { project: path, .. }
            | ShareCommand::Show { path } => PathArgument::parse(path)?,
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
                check_sent(context, &args.path, target)?;
                warn_of_unsent_folders(context, &server, target);
                if target.path.trim_matches('/').is_empty() && !args.upload && !args.yes {
                    confirm_whole_project(&args.path)?;
                }

                let mut created = args.create(&server, &shares_path, &target.path)?;
                let note = server.make_link_absolute(&mut created);
                context.show(&created, |share: ApiObject<Share>| {
                    let password = share.added_field("generated_password");
                    format_created(&share.entry, path.named(), password, note)
                })?;
            }
            ShareCommand::Show { path: argument } => {
                check_sent(context, &argument, target)?;
                warn_of_unsent_folders(context, &server, target);
                show_own(context, server, &shares_path, path.named())?;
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
            ..
        } = self;

        let upload_bytes = size.as_deref().map(parse_size).transpose()?;
        let expires = if expires == "never" {
            None
        } else {
            parse_expiry(Some(&expires))?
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
        let body = json!(NewShare {
            path: path.to_owned(),
            kind: Some(kind),
            expires,
            password,
            downloads,
            files,
            upload_bytes,
            parcel: None
        });

        let mut created = server.request("POST", shares_path, Some(body))?;
        if let Some(password) = generated {
            created["generated_password"] = json!(password);
        }
        Ok(created)
    }
}

/// Checks that a link to `argument` would show what the user sees in their mount. For example, the
/// user has deleted the private photos in a folder, and the device has not sent that yet.
fn check_sent(context: &CliContext, argument: &str, target: &ProjectPath) -> Result<()> {
    let Ok((source, _)) = target::remote(Path::new(argument)) else {
        return Ok(());
    };
    let store = context.store_in(Some(source))?;
    let is_ready = || {
        let path = target.path.clone();
        let response = client::send_to_running(&store, &ControlRequest::IsReadyToShare { path })?;
        Ok::<_, Error>(response != Some(Value::Bool(false)))
    };

    if is_ready()? {
        return Ok(());
    }

    // A device delays the changes to a busy folder. If it cannot send them, the wait below fails.
    let started = tick();
    let _ = client::send_to_running(&store, &ControlRequest::Push { wait_ms: 0 });
    while !is_ready()? {
        if tick().since(started) >= SEND_TIMEOUT {
            let message =
                format!("{argument} has unsent changes, so a link would not show what you see");
            return Err(Error::conflict(message)
                .with_code(ErrorCode::Unsent)
                .with_hint("resume any paused uploads, run `larder push --wait`, and try again"));
        }
        screen::pause();
    }
    Ok(())
}

/// Warns of each synced or published folder that a link to `target` covers, and that may have unsent
/// changes. Unlike a mount, a folder cannot tell which of its files are unsent, so refusing would
/// block every link during a long upload.
fn warn_of_unsent_folders(context: &CliContext, server: &ApiServer, target: &ProjectPath) {
    let Some(login) = server.login() else { return };
    match unsent_folders(context, login, target) {
        Ok(folders) => {
            for folder in folders {
                eprintln!(
                    "larder: {} may have unsent changes ({}), so the link can show files that you \
                     have deleted or edited there; check `larder folders` before you send it",
                    escape::line(&folder.local_path),
                    folder.state
                );
            }
        }
        Err(error) => eprintln!(
            "larder: cannot check synced folders for unsent changes: {}",
            escape::line(&error.to_string())
        ),
    }
}

/// Returns the folders that overlap `target`, and that are not up to date even after a push.
fn unsent_folders(
    context: &CliContext,
    login: &RegisteredServer,
    target: &ProjectPath,
) -> Result<Vec<DeviceFolder>> {
    let store = device_process::locate(context, login)?;
    let shared = Path::new("/").join(&target.path);
    let mut covered = stored(&store.data)?;
    covered.retain(|folder| {
        let remote = Path::new(&folder.remote);
        [&folder.project, &folder.project_name].contains(&&target.project)
            && (shared.starts_with(remote) || remote.starts_with(&shared))
    });
    let list_unsent = || {
        let mut listed = context.folders_of(&store)?;
        listed.retain(|listed| {
            let path = Path::new(&listed.local_path);
            listed.state != FolderState::UpToDate
                && covered.iter().any(|folder| folder.local == path)
        });
        Ok(listed)
    };

    // A push scans every folder, so it would make a large one busy for no reason.
    if covered.is_empty() || list_unsent()?.is_empty() {
        return Ok(Vec::new());
    }
    // If the push fails, the states say so.
    let _ = client::send_to_running(&store, &ControlRequest::Push { wait_ms: 0 });
    list_unsent()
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

/// Prints the user's newest link for viewing `path`. Asks for the password only if there is one.
fn show_own(
    context: &CliContext,
    server: ApiServer,
    shares_path: &str,
    named: NamedPath<'_>,
) -> Result<()> {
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
    let folders = folders::expand(context, option, path)?;
    let mut shares = Vec::new();
    for folder in &folders {
        let ProjectPath { project, path, .. } = &folder.target;
        let server = option.find_for(context, &folder.target)?;
        let mut request = format!("{}/shares", server.project_api_path(project)?);
        if !path.is_empty() {
            request += &format!("?path={}", encoded(path));
        }
        for share in server.list::<ApiObject<Share>>(&request)? {
            shares.push((folder.named(), share));
        }
    }

    let listed = shares.iter().map(|(_, share)| json!(share)).collect();
    let rows: Vec<_> = shares
        .into_iter()
        .map(|(named, share)| (named, share.entry))
        .collect();
    context.show(&listed, |_: Value| format_shares(&rows))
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
    match &share.path {
        Some(path) => named.pasteable(path),
        None => format!("(deleted) in {}", named.pasteable("")),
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

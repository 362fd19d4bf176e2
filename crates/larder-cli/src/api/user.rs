//! `larder user`: manages the users of a server. Passwords are generated or read from standard
//! input, never taken from an argument.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use super::{RoleArg, format_quota, format_token_count, parse_quota, password};
use crate::context::CliContext;
use crate::escape;
use crate::output::{self, Table};
use clap::{Args, Subcommand};
use larder_core::percent::encoded;
use larder_core::{Result, existing};
use larder_daemon::control::client::decode;
use larder_rest_proto::words::json_name;
use larder_rest_proto::{
    AccountState, AddedUser, LeavingUser, NewUser, ServerRole, User, UserChange,
};
use larder_services::generate_password;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Manage users
#[derive(Args, Debug)]
pub struct UserArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: UserCommand,
}

/// Subcommands of `larder user`.
#[derive(Subcommand, Debug)]
enum UserCommand {
    /// Add a user
    Add {
        /// User name, made of letters A-Z, digits and . _ - @ (at most 64 bytes)
        name: String,
        /// Name that other people see, such as "Anna Berg"
        #[arg(long, value_name = "NAME")]
        display_name: Option<String>,
        /// Role in the home project: owners manage it and also become server admins, editors read
        /// and write, and viewers only read
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true,
            default_value_t = RoleArg::Editor
        )]
        role: RoleArg,
        /// Do not add the user to the home project
        #[arg(long, conflicts_with = "role")]
        no_home: bool,
        /// Make the user an admin, who can manage all users and projects
        #[arg(long)]
        admin: bool,
        /// Storage quota for the user's own projects, such as 50GiB
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// Email address, which must be unique
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Read the password from standard input instead of generating one
        #[arg(long)]
        password_stdin: bool,
    },
    /// List users
    List,
    /// Change a user's permissions, quota or email address
    Change {
        /// User name
        name: String,
        /// Name that other people see, such as "Anna Berg"
        #[arg(long, value_name = "NAME")]
        display_name: Option<String>,
        /// Grant or revoke admin rights
        #[arg(long, value_name = "true|false")]
        admin: Option<bool>,
        /// Disable or enable the account
        #[arg(long, value_name = "true|false")]
        disabled: Option<bool>,
        /// Storage quota for the user's own projects, such as 50GiB, or off
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// Email address, or off to remove it
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Turn off two-factor authentication, for a user who lost their authenticator
        #[arg(long)]
        no_totp: bool,
        /// Remove all of the user's passkeys
        #[arg(long)]
        no_passkeys: bool,
    },
    /// Change your password, or reset that of another user
    ///
    /// A reset also revokes the user's devices, app passwords, passkeys and linked provider accounts,
    /// because anyone who knew the old password could have added one.
    Password {
        /// User whose password to reset [default: change your own, on the server that this machine
        /// is logged in to]
        name: Option<String>,
        /// Read the password from standard input instead of generating one
        #[arg(long, requires = "name")]
        password_stdin: bool,
        /// Also revoke your devices and app passwords, in case the old password was compromised
        /// [default for a reset]
        #[arg(long)]
        revoke_devices: bool,
        /// Reset only the password, for a user who has merely forgotten it
        #[arg(long, requires = "name", conflicts_with = "revoke_devices")]
        keep_devices: bool,
    },
    /// Remove a user and their private project
    ///
    /// The user's share links stop working, unless you name a successor with --to.
    Remove {
        /// User name
        name: String,
        /// Hand the user's share links, and the projects that they alone own or that they pay for, to
        /// this user
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
}

impl UserArgs {
    /// Lists or changes users.
    ///
    /// # Errors
    /// `Invalid` for a malformed size; errors from the requests and from reading the password.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        match self.command {
            UserCommand::Password {
                name: None,
                revoke_devices,
                ..
            } => password::change_own(context, &self.server, revoke_devices),
            command => command.run(context, &self.server.find(context)?),
        }
    }
}

impl UserCommand {
    fn run(self, context: &CliContext, server: &ApiServer) -> Result<ExitCode> {
        match self {
            UserCommand::List => {
                // The first user chooses a name, so a script cannot assume whom it acts as.
                // A drive that has never been served has no users.
                let me = existing(server.request("GET", "/api/me", None))?.unwrap_or_default();
                let mut users: Vec<Value> = server.list("/api/users")?;
                for user in &mut users {
                    user["is_you"] = json!(user["name"] == me["user"]);
                }
                context.show_entries(&Value::Array(users), format_users)?;
            }
            UserCommand::Add {
                name,
                display_name,
                role,
                no_home,
                admin,
                quota,
                email,
                password_stdin,
            } => {
                // Owners of the home project have always been server admins too.
                let is_admin = admin || (role == RoleArg::Owner && !no_home);
                let home_role = if no_home { None } else { Some(role) };
                let quota = match quota {
                    Some(text) => parse_quota(&text)?,
                    None => None,
                };
                let password = if password_stdin {
                    Some(server.new_password()?)
                } else {
                    None
                };

                let new_user = NewUser {
                    name: name.clone(),
                    display_name,
                    role: home_role.map(Into::into),
                    server_role: Some(server_role(is_admin)),
                    quota,
                    email,
                    password,
                };
                let added = server.request("POST", "/api/users", Some(json!(new_user)))?;

                let confirmation = format_added(&name, home_role, is_admin);
                context.show_entry(&added, |added: AddedUser| {
                    append_password(confirmation, added.password)
                })?;
            }
            UserCommand::Change {
                name,
                display_name,
                admin,
                disabled,
                quota,
                email,
                no_totp,
                no_passkeys,
            } => {
                let change = UserChange {
                    display_name,
                    server_role: admin.map(server_role),
                    disabled,
                    quota: quota.as_deref().map(parse_quota).transpose()?,
                    email: email.map(|email| if email == "off" { None } else { Some(email) }),
                    remove_totp: no_totp,
                    remove_passkeys: no_passkeys,
                    ..UserChange::default()
                };
                let changed = server.request("PATCH", &user_path(&name), Some(json!(change)))?;
                context.show_entry(&changed, |user| format_users(&[user]))?;
            }
            UserCommand::Password {
                name,
                password_stdin,
                keep_devices,
                ..
            } => {
                let name = name.unwrap_or_default();
                let is_quiet = context.options.json;
                let generated = if password_stdin {
                    None
                } else {
                    Some(generate_password(larder_system::random::fill))
                };
                let password = match &generated {
                    Some(password) => password.clone(),
                    None => server.new_password()?,
                };

                let change = json!(UserChange {
                    password: Some(password),
                    revoke_tokens: Some(!keep_devices),
                    ..UserChange::default()
                });
                let changed = server.request("PATCH", &user_path(&name), Some(change))?;
                let User {
                    tokens: token_count,
                    passkeys,
                    identities,
                    ..
                } = decode::<ApiObject<User>>(&changed)?.entry;

                let mut response = json!({
                    "name": name,
                    "devices": token_count,
                    "passkeys": passkeys,
                    "identities": identities,
                });
                if let Some(password) = &generated {
                    response["password"] = json!(password);
                }
                let confirmation = format!("Changed the password for {name}");
                context.show(&response, |_: Value| {
                    append_password(confirmation, generated)
                })?;

                if !is_quiet && token_count > 0 {
                    output::print(&remaining_tokens_note(&name, token_count));
                }
                if !is_quiet && !keep_devices {
                    output::print(&format!(
                        "Revoked all devices, app passwords, passkeys and linked provider accounts \
                         of {name}.\n\
                         Share links that {name} has made keep working until they are removed, \
                         except those from Nextcloud's apps.\n"
                    ));
                }
                if !is_quiet && passkeys + identities > 0 {
                    let passkeys = output::count(passkeys as u64, "passkey");
                    let identities = output::count(identities as u64, "linked provider account");
                    output::print(&format!(
                        "{passkeys} and {identities} can still log in; omit --keep-devices to \
                         revoke them.\n"
                    ));
                }
            }
            UserCommand::Remove { name, to } => {
                let mut path = user_path(&name);
                if let Some(successor) = &to {
                    path += &format!("?to={}", encoded(successor));
                }
                let removed = server.request("DELETE", &path, None)?;
                context.show_entry(&removed, |user| format_removed(&user, to.as_deref()))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn server_role(is_admin: bool) -> ServerRole {
    if is_admin {
        ServerRole::Admin
    } else {
        ServerRole::User
    }
}

/// Returns the API path of a user.
fn user_path(name: &str) -> String {
    format!("/api/users/{}", encoded(name))
}

/// Says what access a new user has. `role` is their role in the home project.
fn format_added(name: &str, role: Option<RoleArg>, is_admin: bool) -> String {
    let admin = if is_admin { " as a server admin" } else { "" };
    let access = match role {
        Some(RoleArg::Owner) => "edit and manage",
        Some(RoleArg::Editor) => "edit",
        Some(RoleArg::Viewer) => "view",
        None => return format!("Added {name}{admin}, who is not a member of the home project"),
    };
    format!(
        "Added {name}{admin}, who can {access} everything in the home project\n\
         To add a user without this access, use --no-home"
    )
}

/// Says what has become of a removed user's projects and links.
fn format_removed(user: &LeavingUser, successor: Option<&str>) -> String {
    let name = &user.name;
    let links = |count| output::count(count, "share link");
    let mut text = format!(
        "Removed {name} and deleted their private project, unless it has other members\n\
         To restore it within 30 days, find it with \
         `larder project list --deleted` and run `larder project restore`\n"
    );

    if let (Some(handover), Some(successor)) = (user.handover, successor) {
        let projects = output::count(handover.projects, "project");
        text += &format!(
            "Handed {projects} and {} to {successor}\n",
            links(handover.links)
        );
        if handover.links > 0 {
            text += &format!("Note that {name} may still have the URLs of these links\n");
        }
    }
    if user.ended_links > 0 {
        text += &format!("Ended {}\n", links(user.ended_links as u64));
    }
    if !user.published_in.is_empty() {
        text += &format!(
            "Note that {name} has published folders in {}. Their files may no longer open, so ask \
             {name} for a copy\n",
            escape::line(&user.published_in.join(", "))
        );
    }
    text
}

/// Returns `confirmation`, followed by the password if one was generated.
fn append_password(confirmation: String, generated: Option<String>) -> String {
    match generated {
        Some(password) => format!("{confirmation}\nPassword {password} (shown only once)\n"),
        None => confirmation + "\n",
    }
}

fn format_users(users: &[User]) -> String {
    let mut table = Table::new(["Name", "Role", "Server", "Used", "Quota"]);
    for User {
        name,
        role,
        server_role,
        state,
        used,
        quota: quota_bytes,
        ..
    } in users
    {
        // For a disabled account, the "Server" column shows the state instead of the role.
        let server = if *state == AccountState::Disabled {
            json_name(state)
        } else {
            json_name(server_role)
        };
        // Files in `home` do not count against any user's quota, so "0 B" would wrongly suggest
        // that the user has no files.
        let used = if *used == 0 {
            "-".to_owned()
        } else {
            output::size(*used)
        };
        table.add([
            name.clone(),
            super::role(*role),
            server,
            used,
            format_quota(*quota_bytes),
        ]);
    }
    table.to_string()
}

/// Explains how to revoke the devices and app passwords of `name` that still work after a password
/// reset.
fn remaining_tokens_note(name: &str, token_count: u64) -> String {
    let name = escape::line(name);
    format!(
        "{} belonging to {name} can still log in without this password.\n\
         List them with `larder access list`, or revoke them with \
         `larder user password {name}`.\n",
        format_token_count(token_count)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::entry;

    #[test]
    fn users_are_listed_with_their_roles() {
        let anna = json!({
            "name": "anna",
            "role": "editor",
            "server_role": "user",
            "used": 5,
            "quota": 1 << 30,
        });
        let ben =
            json!({ "name": "ben", "role": null, "server_role": "admin", "state": "disabled" });
        let users: [User; 2] = [anna, ben].map(entry);
        assert_eq!(
            format_users(&users),
            "Name  Role    Server    Used  Quota\n\
             anna  editor  user      5 B   1.0 GiB\n\
             ben   -       disabled  -     -\n"
        );
    }

    #[test]
    fn adding_a_user_states_their_access() {
        assert_eq!(
            format_added("ben", Some(RoleArg::Editor), false),
            "Added ben, who can edit everything in the home project\n\
             To add a user without this access, use --no-home"
        );
        assert_eq!(
            format_added("ben", None, true),
            "Added ben as a server admin, who is not a member of the home project"
        );
    }

    #[test]
    fn generated_password_is_shown_once() {
        let shown = |password| append_password("Added anna".to_owned(), password);
        assert_eq!(
            shown(Some("x".to_owned())),
            "Added anna\nPassword x (shown only once)\n"
        );
        assert_eq!(shown(None), "Added anna\n");
    }
}

//! `larder user`: manages the users of a server. Passwords are generated or read from standard input, never
//! taken from an argument.

use super::team_server::{Described, ServerOption, TeamServer};
use super::token::all_tokens;
use super::{RoleArg, quota, size_or_none, tokens};
use crate::cli::context::CliContext;
use crate::cli::output::{self, Table};
use crate::cli::{escape, prompt};
use crate::control::client::decoded;
use clap::{Args, Subcommand};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::words::word;
use larder_messages::{AccountState, AddedUser, NewUser, ServerRole, User, UserChange};
use larder_team::generated_password;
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
        /// User name: letters, digits and . _ - @, at most 64 bytes
        name: String,
        /// What the user may do in the project home: owners do everything, also on the whole server, editors
        /// read and write, viewers only read
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true,
            default_value_t = RoleArg::Editor
        )]
        role: RoleArg,
        /// Do not let the user see the project home
        #[arg(long, conflicts_with = "role")]
        no_home: bool,
        /// Let the user manage the whole server, with all users and projects
        #[arg(long)]
        admin: bool,
        /// Most bytes in the projects that the user pays for, such as 50GiB
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// E-mail address, which no other user has
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Read the password from standard input, in place of a generated one
        #[arg(long)]
        password_stdin: bool,
    },
    /// List users
    List,
    /// Change what a user may do
    Change {
        /// User name
        name: String,
        /// Whether the user manages the whole server
        #[arg(long, value_name = "true|false")]
        admin: Option<bool>,
        /// Whether the user is kept from logging in
        #[arg(long, value_name = "true|false")]
        disabled: Option<bool>,
        /// Most bytes in the projects that the user pays for, such as 50GiB, or off
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// E-mail address, or off
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Let the user log in without the authenticator app, which was lost
        #[arg(long)]
        no_totp: bool,
        /// Remove the passkeys of the user, which were lost
        #[arg(long)]
        no_passkeys: bool,
    },
    /// Change a user's password
    Password {
        /// User name
        name: String,
        /// Read the password from standard input, in place of a generated one
        #[arg(long)]
        password_stdin: bool,
        /// Remove the user's devices and app passwords too, as the old password may have been used to add
        /// some
        #[arg(long)]
        end_devices: bool,
    },
    /// Remove a user
    Remove {
        /// User name
        name: String,
    },
}

impl UserArgs {
    /// Lists or changes the users.
    ///
    /// # Errors
    /// `Invalid` for a size that cannot be parsed; errors of the calls, and from reading the password.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        match self.command {
            UserCommand::List => {
                context.show_entries(&Value::Array(server.list("/api/users")?), listed)?;
            }
            UserCommand::Add { name, role, no_home, admin, quota, email, password_stdin } => {
                // An owner of the first project has always managed the whole server, too.
                let is_admin = admin || (role == RoleArg::Owner && !no_home);
                let new = NewUser {
                    name: name.clone(),
                    role: (!no_home).then_some(role.into()),
                    server_role: Some(server_role(is_admin)),
                    quota: quota.as_deref().map(size_or_none).transpose()?.flatten(),
                    email,
                    password: password_stdin.then(|| server.new_password()).transpose()?,
                };
                let added = server.ask("POST", "/api/users", Some(json!(new)))?;
                let done = format!("Added {name}");
                context.show_entry(&added, |added: AddedUser| with_password(done, added.password))?;
            }
            UserCommand::Change { name, admin, disabled, quota, email, no_totp, no_passkeys } => {
                let change = UserChange {
                    server_role: admin.map(server_role),
                    disabled,
                    quota: quota.as_deref().map(size_or_none).transpose()?,
                    email: email.map(|email| (email != "off").then_some(email)),
                    end_totp: no_totp,
                    end_passkeys: no_passkeys,
                    ..UserChange::default()
                };
                let changed = server.ask("PATCH", &path(&name), Some(json!(change)))?;
                context.show_entry(&changed, |user| listed(&[user]))?;
            }
            UserCommand::Password { name, password_stdin, end_devices } => {
                let is_quiet = context.common.json;
                let end_devices = end_devices || (!is_quiet && agrees_to_end_tokens(&server, &name)?);
                let generated = (!password_stdin).then(|| generated_password(crate::random::fill));
                let password = match &generated {
                    Some(password) => password.clone(),
                    None => server.new_password()?,
                };
                let change = json!(UserChange {
                    password: Some(password),
                    end_tokens: end_devices,
                    ..UserChange::default()
                });
                let changed = server.ask("PATCH", &path(&name), Some(change))?;
                let amount = decoded::<Described<User>>(&changed)?.entry.tokens;
                let mut answer = json!({ "name": name, "devices": amount });
                if let Some(password) = &generated {
                    answer["password"] = json!(password);
                }
                let done = format!("Changed the password of {name}");
                context.show(&answer, |_: Value| with_password(done, generated))?;
                if !is_quiet && amount > 0 {
                    output::print(&note_on_tokens(&name, amount));
                }
            }
            UserCommand::Remove { name } => {
                let removed = server.ask("DELETE", &path(&name), None)?;
                context.show(&removed, |_: Value| format!("Removed {name}\n"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn server_role(is_admin: bool) -> ServerRole {
    if is_admin { ServerRole::Admin } else { ServerRole::User }
}

/// Returns the path of the calls about a user.
fn path(name: &str) -> String {
    format!("/api/users/{}", encoded(name))
}

/// Returns `done`, followed by the password if one was generated.
fn with_password(done: String, generated: Option<String>) -> String {
    match generated {
        Some(password) => format!("{done}\nPassword {password} (shown only now)\n"),
        None => done + "\n",
    }
}

fn listed(users: &[User]) -> String {
    let mut table = Table::new(["Name", "Role", "Server", "Used", "Quota"]);
    for User { name, role, server_role, state, used, quota: quota_bytes, .. } in users {
        let server = if *state == AccountState::Disabled { word(state) } else { word(server_role) };
        // What is in `home` belongs to no user: 0 B would say that the user has no files.
        let used = if *used == 0 { "-".to_owned() } else { output::size(*used) };
        table.add([name.clone(), super::role(*role), server, used, quota(*quota_bytes)]);
    }
    table.to_string()
}

/// Asks whether the change of a password should also remove the user's devices and app passwords, because the
/// new one does not lock them out. Returns false without a terminal, and for a user who has none.
///
/// This comes before the change, so that one call makes both: the next one would need another code, or the
/// new password.
fn agrees_to_end_tokens(server: &TeamServer, name: &str) -> Result<bool> {
    if !prompt::can_ask() {
        return Ok(false);
    }
    let amount = all_tokens(server, Some(name), None)?.len();
    if amount == 0 {
        return Ok(false);
    }
    let name = escape::line(name);
    output::print(&format!("{} of {name} can log in without the password.\n", tokens(amount as u64)));
    prompt::confirm("Remove them, too? Devices must log in again [y/N] ")
}

/// Returns what to do about devices and app passwords that a new password of `name` does not lock out.
fn note_on_tokens(name: &str, amount: u64) -> String {
    let name = escape::line(name);
    format!(
        "{} of {name} can still log in, without this password.\n\
         `larder user password {name} --end-devices` removes them, `larder access list` lists them.\n",
        tokens(amount)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::team::team_server::entry;

    #[test]
    fn users_are_listed_with_what_they_may_do() {
        let anna = json!({
            "name": "anna",
            "role": "editor",
            "server_role": "user",
            "used": 5,
            "quota": 1 << 30,
        });
        let ben = json!({ "name": "ben", "role": null, "server_role": "admin", "state": "disabled" });
        let users: [User; 2] = [anna, ben].map(entry);
        assert_eq!(
            listed(&users),
            "Name  Role    Server    Used  Quota\n\
             anna  editor  user      5 B   1.0 GiB\n\
             ben   -       disabled  -     -\n"
        );
    }

    #[test]
    fn a_generated_password_is_shown_once() {
        let shown = |password| with_password("Added anna".to_owned(), password);
        assert_eq!(shown(Some("x".to_owned())), "Added anna\nPassword x (shown only now)\n");
        assert_eq!(shown(None), "Added anna\n");
    }
}

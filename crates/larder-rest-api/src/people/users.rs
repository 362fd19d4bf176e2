//! Users: the one who is logged in, changes of the own password, and the administration of all accounts.

use crate::call::ApiCall;
use crate::change::{change, refused};
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use crate::sync::bandwidth;
use http::StatusCode;
use larder_core::{ProjectNumber, Result, Role};
use larder_messages::{AddedUser, ChangedPassword, NewUser, User, UserChange, words};
use larder_team::{Account, AccountState, BrowserSession, NewPassword, Scopes, ServerRole, Team, Versioned};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The user who is logged in.
#[derive(Serialize, ToSchema)]
pub(crate) struct Me {
    /// The name.
    user: String,
    #[schema(schema_with = words::server_role)]
    server_role: ServerRole,
    /// The most bytes in the projects that the user pays for; null without a limit, and for credentials that
    /// open one project only.
    quota: Option<u64>,
    /// The bytes in these projects; null for credentials that open one project only.
    used: Option<u64>,
    /// The space as the user can fill it; null for credentials that open one project only.
    storage: Option<UserStorage>,
    #[schema(schema_with = words::scopes)]
    scopes: Scopes,
    /// True if the user needs a code of an authenticator app to log in.
    totp: bool,
    /// The number of passkeys.
    passkeys: usize,
    /// True if the password needs a passkey beside it, or a code if `totp` is true.
    needs_passkey: bool,
    /// The CSRF token, which pages send in the header `X-CSRF-Token` with each change; null without a
    /// session.
    csrf_token: Option<String>,
}

/// The space of a user: in the projects that count against their quota, or, without one, in all of theirs.
#[derive(Serialize, ToSchema)]
pub(crate) struct UserStorage {
    /// The bytes of the files.
    used: u64,
    /// These, and the bytes that the quotas and the disk leave.
    total: u64,
}

/// A user, as other users see one.
#[derive(Serialize, ToSchema)]
pub(crate) struct Person {
    /// The name.
    name: String,
}

/// A user who is being removed.
#[derive(Serialize, ToSchema)]
pub(crate) struct LeavingUser {
    /// The name.
    name: String,
    #[schema(schema_with = words::state)]
    state: AccountState,
}

/// A new password of the caller.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OwnPassword {
    /// 8 to 1,024 bytes.
    password: String,
    /// True to remove all devices, app passwords and passkeys, and the links to accounts at a provider.
    #[serde(default)]
    end_devices: bool,
    /// The present password, in a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// The code or the signature of a passkey beside it, if the user needs one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

/// Returns the user who is logged in.
pub(crate) fn me(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let account = call.team.records().user(&by.user)?.record;
    let totp = account.has_totp();
    let csrf_token = by.session().map(BrowserSession::csrf_token);
    let Account { name, server_role, quota_bytes, passkeys, needs_passkey, .. } = account;
    // Credentials for one project say nothing about the others.
    let quota = quota_bytes.filter(|_| by.only.is_none());
    let used = by.only.is_none().then(|| call.team.drives().used_by(&name)).transpose()?;
    let space = by.only.is_none().then(|| call.team.projects().space_of(by)).transpose()?;
    let storage = space.map(|space| UserStorage {
        used: space.used_bytes,
        total: space.used_bytes.saturating_add(space.available_bytes),
    });
    Ok(Reply::ok(&Me {
        user: name,
        server_role,
        quota,
        used,
        storage,
        scopes: by.scopes,
        totp,
        passkeys: passkeys.len(),
        needs_passkey,
        csrf_token,
    }))
}

/// Changes the password of the caller's user.
pub(crate) fn set_password(call: &ApiCall) -> Outcome {
    let OwnPassword { password, end_devices, .. } = call.json()?;
    let new = NewPassword { password, end_devices };
    let devices = call.team.accounts().change_password(call.by()?, &new, call.earlier.session.as_deref())?;
    Ok(Reply::ok(&ChangedPassword { devices }))
}

/// Lists the users by name.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let team = &call.team;
    Section::from_call(call, "")?
        .fill(|after, limit| team.accounts().list(after, limit), |account| shown(team, account))
}

/// Lists users whose name begins with the text in the query.
pub(crate) fn people(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let start = call.named("q")?;
    Section::from_call(call, &start)?.fill(
        |after, limit| call.team.accounts().people(by, &start, after, limit),
        |name| Ok(Person { name }),
    )
}

/// Returns a user.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    let account = call.team.records().user(call.param("name"))?;
    Ok(Reply::ok(&with_version(&call.team, account)?))
}

/// Adds a user.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let mut new: NewUser = call.json()?;
    let generated = new.password.is_none().then(|| call.team.accounts().new_password());
    new.password = new.password.or_else(|| generated.clone());
    let by = call.by()?;
    create(
        call,
        || call.team.accounts().add(by, new.clone()),
        |account| {
            let user = of_account(account.clone(), new.role);
            Reply::json(StatusCode::CREATED, &AddedUser { user, password: generated.clone() })
        },
    )
}

/// Changes a user.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let new: UserChange = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let name = call.param("name");
    team.accounts().check_change(by, name, &new)?;
    let read = || team.records().user(name);
    let changed = change(new.if_version, read, |seen| team.accounts().change(by, seen, new.clone()))?;
    Ok(Reply::ok(&with_version(team, changed)?))
}

/// Removes a user.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let name = call.param("name");
    call.team.remove_user(call.by()?, name).map_err(refused)?;
    bandwidth::forget_gone(call);
    let left = LeavingUser { name: name.to_owned(), state: AccountState::Leaving };
    Ok(Reply::json(StatusCode::ACCEPTED, &left))
}

fn with_version(team: &Team, account: Versioned<Account>) -> Result<User> {
    let version = Some(account.version.0);
    Ok(User { version, ..shown(team, account.record)? })
}

fn shown(team: &Team, account: Account) -> Result<User> {
    let role = team.access().role_in(ProjectNumber::HOME, &account.name)?;
    let used = team.drives().used_by(&account.name)?;
    let tokens = team.tokens().count(&account.name)? as u64;
    Ok(User { used, tokens, ..of_account(account, role) })
}

/// Describes a user without projects and tokens.
fn of_account(account: Account, role: Option<Role>) -> User {
    let totp = account.has_totp();
    let passkeys = account.passkeys.len();
    let Account { name, server_role, email, quota_bytes: quota, state, .. } = account;
    User { name, server_role, role, email, quota, used: 0, state, tokens: 0, totp, passkeys, version: None }
}

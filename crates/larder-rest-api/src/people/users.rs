//! Users: the current user, changing that user's password, and account administration.

use crate::call::ApiCall;
use crate::conditional_update::{denied_as_conflict, update_record};
use crate::create::create;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use crate::sync::bandwidth;
use http::StatusCode;
use larder_core::{ProjectNumber, Result, Role};
use larder_rest_proto::{
    AddedUser, ChangedPassword, LeavingUser, NewUser, User, UserChange, words,
};
use larder_services::{
    Account, AccountState, BrowserSession, NewPassword, Scopes, ServerRole, Services, Versioned,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The user who is logged in.
#[derive(Serialize, ToSchema)]
pub(crate) struct Me {
    /// The user's name.
    user: String,
    /// The name that other people see. It is the user name unless another one was chosen.
    display_name: String,
    #[schema(schema_with = words::server_role)]
    server_role: ServerRole,
    /// The quota in bytes for the projects that the user pays for. Null if there is no quota, or if
    /// the credentials are limited to one project.
    quota: Option<u64>,
    /// The bytes used in those projects. Null if the credentials are limited to one project.
    used: Option<u64>,
    /// The storage available to the user. Null if the credentials are limited to one project.
    storage: Option<UserStorage>,
    #[schema(schema_with = words::scopes)]
    scopes: Scopes,
    /// True while the user still has the password that the server generated.
    has_initial_password: bool,
    /// True if the user needs a code from an authenticator app to log in.
    totp: bool,
    /// The number of passkeys.
    passkeys: usize,
    /// True if a password login also requires a passkey or, if `totp` is true, a code.
    needs_passkey: bool,
    /// True if the server rejects most requests until the user has set up a second factor.
    must_enroll: bool,
    /// The CSRF token, which must be sent in the `X-CSRF-Token` header of every request that
    /// changes something. Null outside a session.
    csrf_token: Option<String>,
    /// The secret with which a browser encrypts the user's unsaved text. It is the same in all
    /// sessions of the user. Null outside a session.
    draft_key: Option<String>,
}

/// A user's storage. It covers the projects that count against the user's quota or, without a
/// quota, all of the user's projects.
#[derive(Serialize, ToSchema)]
pub(crate) struct UserStorage {
    /// The bytes used by files.
    used: u64,
    /// The bytes used, plus the bytes that the quotas and the disk still allow.
    total: u64,
}

/// A user, as seen by other users.
#[derive(Serialize, ToSchema)]
pub(crate) struct Person {
    /// The user's name.
    name: String,
    /// The name that other people see. It is the user name unless another one was chosen.
    display_name: String,
}

/// A request to update the caller's own account.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OwnChange {
    /// The name that other people see, at most 64 characters. An empty name removes it.
    display_name: String,
}

/// A request to change the caller's own password.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OwnPassword {
    /// The new password: 8 to 1,024 bytes.
    password: String,
    /// Whether to also remove all devices, app passwords, passkeys and linked OpenID identities.
    #[serde(default)]
    revoke_devices: bool,
    /// The current password. Required when using a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// A two-factor code or passkey signature, if the user's login requires one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

/// Returns the user who is logged in.
pub(crate) fn me(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let account = call.services.records().user(&caller.user)?.record;
    let mut me = Me {
        user: account.name.clone(),
        display_name: account.shown_name().to_owned(),
        server_role: caller.server_role,
        quota: None,
        used: None,
        storage: None,
        scopes: caller.scopes,
        has_initial_password: account.has_initial_password,
        totp: account.has_totp(),
        passkeys: account.passkeys.len(),
        needs_passkey: account.needs_passkey,
        must_enroll: call.services.callers().must_enroll(caller)?,
        csrf_token: caller.session().map(BrowserSession::csrf_token),
        draft_key: call.services.logins().draft_key(caller)?,
    };

    // Credentials that are limited to one project must not reveal anything about the others.
    if caller.only_project.is_none() {
        me.quota = account.quota_bytes;
        me.used = Some(call.services.drives().used_by(&account.name)?);
        let space = call.services.projects().user_space(caller)?;
        me.storage = Some(UserStorage {
            used: space.used_bytes,
            total: space.used_bytes.saturating_add(space.available_bytes),
        });
    }
    Ok(Reply::ok(&me))
}

/// Changes the calling user's display name.
pub(crate) fn update_me(call: &ApiCall) -> HandlerResult {
    let OwnChange { display_name } = call.json()?;
    call.services
        .accounts()
        .set_display_name(call.require_caller()?, &display_name)?;
    me(call)
}

/// Changes the calling user's password.
pub(crate) fn set_password(call: &ApiCall) -> HandlerResult {
    let OwnPassword {
        password,
        revoke_devices,
        ..
    } = call.json()?;
    let request = NewPassword {
        password,
        revoke_devices,
    };
    let caller = call.require_caller()?;
    let accounts = call.services.accounts();
    let devices =
        accounts.change_password(caller, &request, call.earlier_secrets.session.as_deref())?;
    let credentials = accounts.credentials(&caller.user)?;
    let share_links = call.services.shares().count_created_by(&caller.user)?;
    Ok(Reply::ok(&ChangedPassword {
        devices,
        credentials,
        share_links,
    }))
}

/// Lists the users, sorted by name.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    PageRequest::unfiltered(call)?.fill(
        |after, limit| services.accounts().list(after, limit),
        |account| describe(services, account),
    )
}

/// Lists users whose user name or display name begins with the text in the query.
pub(crate) fn search(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let prefix = call.param_or_query("q")?;
    PageRequest::from_call(call, &prefix)?.fill(
        |after, limit| {
            call.services
                .accounts()
                .search(caller, &prefix, after, limit)
        },
        |account| {
            Ok(Person {
                display_name: account.shown_name().to_owned(),
                name: account.name,
            })
        },
    )
}

/// Returns a user.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    let account = call.services.records().user(call.param("name"))?;
    Ok(Reply::ok(&with_version(&call.services, account)?))
}

/// Adds a user.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let request: NewUser = call.json()?;
    let mut generated = None;
    if request.password.is_none() {
        generated = Some(call.services.accounts().generate_password());
    }

    let caller = call.require_caller()?;
    create(
        call,
        || {
            call.services.accounts().add_with_initial_password(
                caller,
                request.clone(),
                generated.as_deref(),
            )
        },
        |account| {
            let user = base_user(account.clone(), request.role);
            Reply::json(
                StatusCode::CREATED,
                &AddedUser {
                    user,
                    password: generated.clone(),
                },
            )
        },
    )
}

/// Updates a user.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let request: UserChange = call.json()?;
    let services = &call.services;
    let caller = call.require_caller()?;
    let name = call.param("name");
    services.accounts().check_change(caller, name, &request)?;
    let read = || services.records().user(name);
    let changed = update_record(request.if_version, read, |current| {
        services.accounts().change(caller, current, request.clone())
    })?;
    Ok(Reply::ok(&with_version(services, changed)?))
}

/// Removes a user, after handing the user's projects and links to any successor.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let (services, caller) = (&call.services, call.require_caller()?);
    let name = call.param("name");
    let mut handover = None;
    if let Some(successor) = call.query()?.text("to")? {
        let handed_over = services.hand_over(caller, name, &successor);
        handover = Some(handed_over.map_err(denied_as_conflict)?);
    }

    let ended_links = services.shares().count_created_by(name)?;
    let published_in = services.projects_published_in(name)?;
    services
        .remove_user(caller, name)
        .map_err(denied_as_conflict)?;
    bandwidth::prune_removed_users(call);
    let user = LeavingUser {
        name: name.to_owned(),
        state: AccountState::BeingRemoved,
        handover,
        ended_links,
        published_in,
    };
    Ok(Reply::json(StatusCode::ACCEPTED, &user))
}

fn with_version(services: &Services, account: Versioned<Account>) -> Result<User> {
    let version = Some(account.version.0);
    Ok(User {
        version,
        ..describe(services, account.record)?
    })
}

fn describe(services: &Services, account: Account) -> Result<User> {
    let role = services
        .access()
        .role_in(ProjectNumber::HOME, &account.name)?;
    let used = services.drives().used_by(&account.name)?;
    let tokens = services.tokens().count(&account.name)? as u64;
    Ok(User {
        used,
        tokens,
        ..base_user(account, role)
    })
}

/// Describes a user, with the storage usage and token count left at zero.
fn base_user(account: Account, role: Option<Role>) -> User {
    let display_name = account.shown_name().to_owned();
    let totp = account.has_totp();
    User {
        name: account.name,
        display_name,
        server_role: account.server_role,
        role,
        email: account.email,
        quota: account.quota_bytes,
        used: 0,
        state: account.state,
        tokens: 0,
        totp,
        passkeys: account.passkeys.len(),
        identities: account.identities.len(),
        version: None,
    }
}

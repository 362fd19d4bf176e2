//! Device tokens and app passwords, which authenticate as a user without the password. Only app
//! passwords are created here: `devices` registers devices, and `sessions` logs in browsers.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::PageRequest;
use crate::parameters::{Parameter, ParameterFormat};
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_core::{Error, Result};
use larder_rest_proto::{
    CreatedAppPassword, NewAppPassword, TokenChange, TokenEntry, TokenUse, time,
};
use larder_services::{LastUse, LinkFate, NewToken, Services, Token, TokenKind};
use std::cell::RefCell;
use std::collections::HashMap;

/// The parameter of the requests that revoke a session, a device or an app password.
pub(crate) const KEEP_LINKS: Parameter = (
    "keep_links",
    ParameterFormat::Flag,
    "`true` keeps the share links that were made with these credentials. Otherwise they end, unless \
     the caller revokes its own credentials.",
);

/// Lists one user's tokens, or all users' tokens if the caller is allowed to manage them.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let services = &call.services;
    let caller = call.require_caller()?;
    caller.require_all_projects()?;
    let requested_user = call.query()?.text("user")?;
    let user = match &requested_user {
        Some(user) if *user == caller.user => Some(user),
        Some(_) if !caller.manages_all_tokens() => {
            return Err(Error::denied("only admins may list the tokens of other users").into());
        }
        Some(user) => {
            // Fail for an unknown user, who would otherwise look like a user without tokens.
            services.records().user(user)?;
            Some(user)
        }
        None if caller.manages_all_tokens() => None,
        None => Some(&caller.user),
    };
    let user = user.map(String::as_str);

    // Read each user's links only once.
    let link_counts = RefCell::new(HashMap::new());
    let to_entry = |token: Token| {
        let mut by_user = link_counts.borrow_mut();
        if !by_user.contains_key(&token.user) {
            let counts = services.shares().count_by_login(caller, &token.user)?;
            by_user.insert(token.user.clone(), counts);
        }
        describe(services, &token, &by_user[&token.user])
    };
    PageRequest::from_call(call, user.unwrap_or_default())?.fill(
        |after, limit| services.tokens().list(user, after, limit),
        to_entry,
    )
}

/// Creates an app password for the calling user.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let NewAppPassword {
        name,
        scopes,
        project,
        expires,
    } = call.json()?;
    let services = &call.services;
    let caller = call.require_caller()?;

    let project = match &project {
        Some(project) => Some(services.projects().info(caller, project)?.project.record),
        None => None,
    };
    let only_project = project.as_ref().map(|project| project.number);
    let expires = call.services.records().parse_expiry(expires.as_deref())?;
    let new_token = NewToken {
        name,
        kind: TokenKind::App,
        scopes,
        may_share: false,
        only_project,
        expires,
        replaces: None,
    };

    create(
        call,
        || services.tokens().create(caller, new_token.clone()),
        |(token, secret)| {
            // The request may have given the project's name, but the entry needs its ID.
            let project_id = project.as_ref().map(|project| project.id.clone());
            let created = CreatedAppPassword {
                entry: entry(token, project_id, None),
                token: secret.clone(),
            };
            Reply::json(StatusCode::CREATED, &created)
        },
    )
}

/// Renames a token.
pub(crate) fn rename(call: &ApiCall) -> HandlerResult {
    let TokenChange { name } = call.json()?;
    let services = &call.services;
    let caller = call.require_caller()?;
    let id = services.tokens().matching(caller, call.param("id"))?.id;
    services.tokens().rename(caller, &id, &name)?;
    let renamed = services.tokens().find(caller, &id)?.record;
    let link_counts = services.shares().count_by_login(caller, &renamed.user)?;
    Ok(Reply::ok(&describe(services, &renamed, &link_counts)?))
}

/// Revokes a token. A device can refer to its own token as `current`.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    let token = call.services.tokens().matching(caller, call.param("id"))?;
    call.services
        .shares()
        .settle_for_token(caller, &token, link_fate(call)?)?;
    call.services.tokens().remove(caller, &token.id)?;
    Ok(Reply::empty())
}

/// Reads the parameter [`KEEP_LINKS`].
pub(super) fn link_fate(call: &ApiCall) -> Result<LinkFate, Failure> {
    Ok(if call.query()?.flag(KEEP_LINKS.0)? {
        LinkFate::Keep
    } else {
        LinkFate::End
    })
}

/// Describes a token. `link_counts` has the number of share links by the ID of their token.
fn describe(
    services: &Services,
    token: &Token,
    link_counts: &HashMap<String, u64>,
) -> Result<TokenEntry> {
    let project = match token.only_project {
        Some(number) => services.projects().project_id(number)?,
        None => None,
    };
    Ok(TokenEntry {
        links: link_counts.get(&token.id).copied().unwrap_or_default(),
        needs_upgrade: services.outdated_devices().contains(&token.id),
        ..entry(token, project, services.records().last_use(token)?)
    })
}

fn entry(token: &Token, project: Option<String>, last_use: Option<LastUse>) -> TokenEntry {
    let Token {
        id,
        name,
        user,
        kind,
        scopes,
        created_at,
        expires,
        ..
    } = token;
    TokenEntry {
        id: id.clone(),
        name: name.clone(),
        user: user.clone(),
        kind: *kind,
        scopes: *scopes,
        project,
        created_at: time::rfc3339(*created_at),
        expires: expires.map(time::rfc3339),
        last_used: last_use.map(TokenUse::from),
        links: 0,
        needs_upgrade: false,
    }
}

//! Devices and app passwords, which log in for a user without the password. Only app passwords are made here:
//! `devices` registers devices, and `sessions` logs browsers in.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_core::{Error, Result};
use larder_messages::{CreatedAppPassword, NewAppPassword, TokenChange, TokenEntry, TokenUse, time};
use larder_team::{LastUse, NewToken, Team, Token, TokenKind};

/// Lists the tokens of one user, or those of all users for a caller who manages them.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let team = &call.team;
    let by = call.by()?;
    by.must_open_all_projects()?;
    let named = call.query()?.text("user")?;
    let user = match &named {
        Some(user) if *user == by.user => Some(user),
        Some(_) if !by.manages_all_tokens() => {
            return Err(Error::denied("only admins may see what can log in for others").into());
        }
        Some(user) => {
            // A wrong name must not look like a user without any.
            team.records().user(user)?;
            Some(user)
        }
        None if by.manages_all_tokens() => None,
        None => Some(&by.user),
    };
    let user = user.map(String::as_str);
    Section::from_call(call, user.unwrap_or_default())?
        .fill(|after, limit| team.tokens().list(user, after, limit), |token| shown(team, &token))
}

/// Creates an app password for the caller's user.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let NewAppPassword { name, scopes, project, expires } = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let project = match &project {
        Some(project) => Some(team.projects().listed(by, project)?.project.record),
        None => None,
    };
    let only = project.as_ref().map(|project| project.number);
    let expires = expires.map(|end| time::parse("expires", &end)).transpose()?;
    let new = NewToken { name, kind: TokenKind::App, scopes, only, expires, replaces: None };
    create(
        call,
        || team.tokens().make(by, new.clone()),
        |(token, secret)| {
            // The request may have named the project, and entries have its id.
            let entry = entry(token, project.as_ref().map(|project| project.id.clone()), None);
            Reply::json(StatusCode::CREATED, &CreatedAppPassword { entry, token: secret.clone() })
        },
    )
}

/// Renames a token.
pub(crate) fn rename(call: &ApiCall) -> Outcome {
    let TokenChange { name } = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let id = team.tokens().named(by, call.param("id"))?.id;
    team.tokens().rename(by, &id, &name)?;
    Ok(Reply::ok(&shown(team, &team.tokens().find(by, &id)?.record)?))
}

/// Removes a token. A device may also call itself `current`.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let token = call.team.tokens().named(by, call.param("id"))?;
    call.team.tokens().remove(by, &token.id)?;
    Ok(Reply::empty())
}

fn shown(team: &Team, token: &Token) -> Result<TokenEntry> {
    let project = match token.only {
        Some(number) => team.projects().id_of(number)?,
        None => None,
    };
    Ok(entry(token, project, team.records().last_use(token)?))
}

fn entry(token: &Token, project: Option<String>, last: Option<LastUse>) -> TokenEntry {
    let Token { id, name, user, kind, scopes, made, expires, .. } = token;
    TokenEntry {
        id: id.clone(),
        name: name.clone(),
        user: user.clone(),
        kind: *kind,
        scopes: *scopes,
        project,
        made: time::rfc3339(*made),
        expires: expires.map(time::rfc3339),
        last_used: last.map(TokenUse::from),
    }
}

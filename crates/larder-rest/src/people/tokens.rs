//! Devices and app passwords, which log in for a user without the password. Only app passwords are made here:
//! `devices` registers devices, and `sessions` logs browsers in.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use crate::{time, words};
use http::StatusCode;
use larder_core::{Error, Result};
use larder_team::{LastUse, NewToken, Scopes, Team, Token, TokenKind};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;

/// A device or an app password.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TokenEntry {
    /// 16 hexadecimal digits.
    pub id: String,
    /// The name that the user chose.
    name: String,
    /// The user for whom it acts.
    user: String,
    /// The kind of client that uses it.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::kind)]
    pub kind: TokenKind,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::scopes)]
    scopes: Scopes,
    /// The id of the only project that it opens; null for all of the user's.
    project: Option<String>,
    /// When it was created.
    #[schema(format = DateTime)]
    pub made: String,
    /// When it ends; null if it lasts until it is removed.
    #[schema(format = DateTime)]
    expires: Option<String>,
    /// The last use; null if there was none.
    last_used: Option<TokenUse>,
}

/// The last use of a device, an app password or a session.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct TokenUse {
    /// When it was, to a minute.
    #[schema(format = DateTime)]
    time: String,
    /// The address of the client.
    #[schema(value_type = Option<String>)]
    address: Option<IpAddr>,
    /// The name of the client, as it introduced itself.
    client: String,
}

/// An app password to create.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAppPassword {
    /// 1 to 64 bytes without slashes.
    pub name: String,
    /// What it allows.
    #[schema(schema_with = words::scopes)]
    pub scopes: Scopes,
    /// The id or the name of the only project that it opens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// When it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub expires: Option<String>,
}

/// A new app password.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CreatedAppPassword {
    /// The entry, as in lists.
    #[serde(flatten)]
    pub entry: TokenEntry,
    /// The password. No other answer contains it.
    pub token: String,
}

/// A new name.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenChange {
    /// 1 to 64 bytes without slashes.
    name: String,
}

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

impl From<LastUse> for TokenUse {
    fn from(last: LastUse) -> Self {
        let LastUse { at, address, client, .. } = last;
        Self { time: time::rfc3339(at), address, client }
    }
}

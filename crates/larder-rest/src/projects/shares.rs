//! Share links, which open a file or a folder of a project to people without an account. Members manage them
//! here. The program above this API serves the files to those who open a link.

use crate::call::ApiCall;
use crate::change::{given, refused};
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use crate::{time, words};
use http::StatusCode;
use larder_api::Failure;
use larder_core::{DrivePath, Result};
use larder_team::{ListedShare, Prepared, ShareChange, ShareKind, ShareLink, Team};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A share link.
#[derive(Serialize, ToSchema)]
pub(crate) struct Share {
    /// 16 hexadecimal digits.
    id: String,
    /// The id of the project.
    project: String,
    /// The present path of its target; empty for the whole project, null if the target was deleted.
    path: Option<String>,
    /// True if its target is a folder.
    is_folder: bool,
    #[schema(schema_with = words::share_kind)]
    kind: ShareKind,
    /// The member who made it. It opens nothing while this user may not change files of the project.
    by: String,
    /// When it was made.
    #[schema(format = DateTime)]
    made: String,
    /// When it ends; null if it lasts until it is removed.
    #[schema(format = DateTime)]
    expires: Option<String>,
    /// True if it asks for a password.
    password: bool,
    /// How many downloads are left; null without a limit.
    downloads: Option<u64>,
    /// How many files people can add in all; null if they can add none.
    files: Option<u64>,
    /// The link: a URL, or a path if the server does not know its public URL. It contains the secret, so only
    /// its maker gets it; null for others, and for a link of an earlier release.
    link: Option<String>,
    /// How often it was opened.
    opened: u64,
    /// When it was opened last; null if it never was.
    #[schema(format = DateTime)]
    last_opened_at: Option<String>,
}

/// A share link to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewShare {
    /// The file or folder in the project; an empty text for the whole project.
    path: String,
    #[schema(schema_with = words::share_kind_or_null)]
    kind: Option<ShareKind>,
    /// When it ends.
    #[schema(format = DateTime)]
    expires: Option<String>,
    /// The password that it asks for: 8 to 1,024 bytes.
    password: Option<String>,
    /// How many downloads it allows.
    downloads: Option<u64>,
    /// How many files people can add in all; 10,000 without it.
    files: Option<u64>,
}

/// Changes of a share link. Absent fields stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShareUpdate {
    #[schema(schema_with = words::share_kind_or_null)]
    kind: Option<ShareKind>,
    /// When it ends; null if it is to last until it is removed.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>, format = DateTime)]
    expires: Option<Option<String>>,
    /// The password that it asks for, 8 to 1,024 bytes; null for none.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    password: Option<Option<String>>,
    /// How many more downloads it allows; null for no limit.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    downloads: Option<Option<u64>>,
    /// How many files people can add in all.
    files: Option<u64>,
}

/// A new share link.
#[derive(Serialize, ToSchema)]
pub(crate) struct CreatedShare {
    /// The entry, as in lists.
    #[serde(flatten)]
    share: Share,
    /// The secret, as in the link.
    token: String,
}

/// Lists the share links of a project.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    let project = call.param("project");
    // A read ends early if the present paths are long.
    Section::from_call(call, "")?.in_one_read().fill(
        |after, limit| call.team.shares().list(by, project, after, limit),
        |listed| Ok(shown(&call.team, &listed)),
    )
}

/// Lists the share links that the caller has made, in all projects.
pub(crate) fn list_own(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    Section::from_call(call, "")?.in_one_read().fill(
        |after, limit| call.team.shares().list_own(by, after, limit),
        |listed| Ok(shown(&call.team, &listed)),
    )
}

/// Makes a share link.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let NewShare { path, kind, expires, password, downloads, files } = call.json()?;
    let path = DrivePath::from_text(&path).map_err(|error| Failure::invalid("path", error))?;
    let new = larder_team::NewShare {
        path,
        kind: kind.unwrap_or(ShareKind::Read),
        expires: expires.map(|end| time::parse("expires", &end)).transpose()?,
        password,
        downloads,
        files,
    };
    let by = call.by()?;
    let team = &call.team;
    let make = || -> Result<Prepared<CreatedShare>> {
        let Prepared { value: (link, token), changes, records } =
            team.shares().make(by, call.param("project"), &new)?;
        let share = shown(team, &team.shares().listed(by, link)?);
        Ok(Prepared { value: CreatedShare { share, token }, changes, records })
    };
    create(call, make, |created| Reply::json(StatusCode::CREATED, created))
}

/// Changes a share link.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let ShareUpdate { kind, expires, password, downloads, files } = call.json()?;
    let expires = expires.map(|end| end.map(|end| time::parse("expires", &end)).transpose()).transpose()?;
    let change = ShareChange { kind, expires, password, downloads, files };
    let by = call.by()?;
    let [project, id] = ["project", "id"].map(|name| call.param(name));
    call.team.shares().change(by, project, id, &change).map_err(refused)?;
    Ok(Reply::ok(&shown(&call.team, &call.team.shares().find(by, project, id)?)))
}

/// Removes a share link.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let project = call.param("project");
    call.team.shares().remove(call.by()?, project, call.param("id")).map_err(refused)?;
    Ok(Reply::empty())
}

fn shown(team: &Team, listed: &ListedShare) -> Share {
    let ListedShare { link, project, path, is_folder, secret, visits } = listed;
    let ShareLink { id, kind, by, made, expires, hash, downloads_left, files, .. } = link;
    Share {
        id: id.clone(),
        project: project.clone(),
        path: path.as_ref().map(larder_core::DrivePath::to_text),
        is_folder: *is_folder,
        kind: *kind,
        by: by.clone(),
        made: time::rfc3339(*made),
        expires: expires.map(time::rfc3339),
        password: hash.is_some(),
        downloads: *downloads_left,
        files: *files,
        link: secret.as_ref().map(|secret| team.link(&format!("/s/{secret}"))),
        opened: visits.as_ref().map_or(0, |visits| visits.count),
        last_opened_at: visits.as_ref().map(|visits| time::rfc3339(visits.last)),
    }
}

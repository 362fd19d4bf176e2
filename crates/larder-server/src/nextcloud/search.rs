//! The field for a search in clients of Nextcloud. They ask which providers there are, and then each of them.
//! Larder has one, which finds what the search of the web app finds.
//!
//! Sources: Nextcloud, "Search" in the manual for developers; nextcloud/NextcloudKit,
//! `NextcloudKit+Search.swift`.

use super::fields::Fields;
use crate::dav_projects::first_id;
use larder_api::rules;
use larder_core::{Error, Result, percent};
use larder_dav::file_id_of;
use larder_drive::FoundEntry;
use larder_team::{Caller, ProjectAction, ProjectHandle, Team};
use serde_json::{Value, json};

/// The names of the calls.
pub(crate) const PROVIDERS: &str = "search/providers";
pub(crate) const OF_FILES: &str = "search/providers/files/search";
/// What clients call the results.
const TITLE: &str = "Files";
/// Matches in an answer if the request has no limit, and the most.
const LIMIT_DEFAULT: usize = 25;
const LIMIT_MAX: usize = 100;
/// The most matches before a page.
const SKIPPED_MAX: usize = 2000;

/// Lists the providers.
pub(crate) fn providers() -> Value {
    json!([{ "id": "files", "name": TITLE, "order": 0 }])
}

/// Returns a page of the files and folders whose names contain a text. `server` is the URL of this server.
///
/// # Errors
/// `Invalid` without a text; errors of [`larder_drive::Search::by_name`].
pub(crate) fn files(team: &Team, by: &Caller, fields: &Fields, server: &str) -> Result<Value> {
    let text = fields.text("term").filter(|text| !text.is_empty());
    let text = text.ok_or_else(|| Error::invalid("term: missing"))?;
    let number = |name| fields.text(name).and_then(|text| text.parse::<usize>().ok());
    let first = number("cursor").unwrap_or_default().min(SKIPPED_MAX);
    let end = first + number("limit").unwrap_or(LIMIT_DEFAULT).clamp(1, LIMIT_MAX);
    let mut entries = Vec::new();
    let mut count = 0;
    for project in team.access().visible_projects(by)?.iter() {
        let project = team.access().enter(by, &project.id, ProjectAction::Read)?;
        let drive = rules::filtered(&project.drive, by)?;
        let mut after = None;
        while count < end {
            let page = drive.search().by_name(&text, after.as_ref(), end - count)?;
            let wanted = page.entries.iter().skip(first.saturating_sub(count));
            entries.extend(wanted.map(|found| shown(&project, found, server)));
            count += page.entries.len();
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    let cursor = (count == end && end <= SKIPPED_MAX).then_some(end);
    Ok(json!({ "name": TITLE, "isPaginated": cursor.is_some(), "entries": entries, "cursor": cursor }))
}

fn shown(project: &ProjectHandle, FoundEntry { path, node }: &FoundEntry, server: &str) -> Value {
    let place = format!("/{}{path}", project.name);
    let (folder, name) = place.rsplit_once('/').unwrap_or_default();
    let address: Vec<String> = folder.split('/').map(percent::encoded).collect();
    let before_name = if node.is_folder() { "/" } else { "?open=" };
    let id = file_id_of(node.id, first_id(project));
    json!({
        "title": name,
        "subline": folder.trim_start_matches('/'),
        "resourceUrl": format!("{server}/p{}{before_name}{}", address.join("/"), percent::encoded(name)),
        "thumbnailUrl": format!("{server}/index.php/core/preview?fileId={id}&x=64&y=64"),
        "icon": if node.is_folder() { "icon-folder" } else { "" },
        "rounded": false,
        "attributes": { "fileId": id.to_string(), "path": place },
    })
}

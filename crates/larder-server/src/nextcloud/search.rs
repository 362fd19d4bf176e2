//! The search box in Nextcloud clients. Clients list the search providers and then query each of
//! them. Larder has a single provider, which returns the same results as the web app's search.
//!
//! Sources: "Search" in Nextcloud's developer manual; nextcloud/NextcloudKit,
//! `NextcloudKit+Search.swift`.

use super::file_links::app_path;
use super::params::Params;
use crate::dav_projects::id_offset;
use larder_api_common::rules;
use larder_core::{Error, Name, Result};
use larder_dav::file_id_from_node;
use larder_drive::SearchHit;
use larder_services::{Caller, ProjectAction, ProjectHandle, Services};
use serde_json::{Value, json};

/// The paths of the OCS calls that list the providers and that search for files.
pub(crate) const PROVIDERS: &str = "search/providers";
pub(crate) const FILE_SEARCH: &str = "search/providers/files/search";
/// The heading that clients show above the results.
const TITLE: &str = "Files";
/// The default and maximum number of matches per response.
const DEFAULT_LIMIT: usize = 25;
const MAX_LIMIT: usize = 100;
/// The maximum offset into the results at which a page may start.
const MAX_OFFSET: usize = 2000;

/// Lists the providers.
pub(crate) fn providers() -> Value {
    json!([{ "id": "files", "name": TITLE, "order": 0 }])
}

/// Returns a page of the files and folders whose names contain the search term. `server` is this
/// server's URL.
///
/// # Errors
/// `Invalid` if the term is missing; errors from [`larder_drive::Search::by_name`].
pub(crate) fn files(
    services: &Services,
    caller: &Caller,
    params: &Params,
    server: &str,
) -> Result<Value> {
    let text = params.text("term").filter(|text| !text.is_empty());
    let text = text.ok_or_else(|| Error::invalid("term: missing"))?;
    let number = |name| {
        params
            .text(name)
            .and_then(|text| text.parse::<usize>().ok())
    };
    let offset = number("cursor").unwrap_or_default().min(MAX_OFFSET);
    let end = offset + number("limit").unwrap_or(DEFAULT_LIMIT).clamp(1, MAX_LIMIT);

    let mut entries = Vec::new();
    // The number of matches so far in all projects, including those before `offset`.
    let mut count = 0;
    let client = caller.clone().for_nextcloud();
    for listed in services.access().visible_projects(&client)?.iter() {
        let project = services
            .access()
            .open_project(caller, &listed.id, ProjectAction::Read)?;
        let drive = rules::filtered_drive(&project.drive, caller)?;

        let mut after = None;
        while count < end {
            let page = drive.search().by_name(&text, after.as_ref(), end - count)?;
            let before_offset = offset.saturating_sub(count);
            let wanted = page.entries.iter().skip(before_offset);
            entries.extend(wanted.map(|found| entry_json(&project, &listed.name, found, server)));
            count += page.entries.len();
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }

    let may_have_next_page = count == end && end <= MAX_OFFSET;
    let cursor = may_have_next_page.then_some(end);
    Ok(json!({
        "name": TITLE,
        "isPaginated": cursor.is_some(),
        "entries": entries,
        "cursor": cursor,
    }))
}

/// Describes a match. `top_folder` is the project's name in Nextcloud clients, which may differ from
/// its name in the web app.
fn entry_json(
    project: &ProjectHandle,
    top_folder: &Name,
    SearchHit { path, node }: &SearchHit,
    server: &str,
) -> Value {
    let full_path = format!("/{top_folder}{path}");
    let (folder, name) = full_path.rsplit_once('/').unwrap_or_default();
    let id = file_id_from_node(node.id, id_offset(project));

    json!({
        "title": name,
        "subline": folder.trim_start_matches('/'),
        "resourceUrl": format!("{server}{}", app_path(&project.name, path, node)),
        "thumbnailUrl": format!("{server}/index.php/core/preview?fileId={id}&x=64&y=64"),
        "icon": if node.is_folder() { "icon-folder" } else { "" },
        "rounded": false,
        "attributes": { "fileId": id.to_string(), "path": full_path },
    })
}

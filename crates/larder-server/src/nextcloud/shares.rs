//! Lets Nextcloud clients list, create, update and remove share links. These are the same links as
//! in the web app, with the same permissions. Sharing with users and groups is rejected, because
//! Larder uses projects for that.
//!
//! Sources: Nextcloud, "OCS Share API"; nextcloud/android-library, `ShareXMLParser.java`;
//! nextcloud/NextcloudKit, `NextcloudKit+Share.swift`.

use super::auto_upload;
use super::params::Params;
use larder_core::{DrivePath, Error, Name, Result, Timestamp, existing};
use larder_rest_proto::{Reach, Share, time};
use larder_services::{Caller, NewShare, ProjectAction, Services, ShareKind, ShareUpdate, retry};
use serde_json::{Value, json};

/// The path of the share API.
pub(crate) const API_PATH: &str = "apps/files_sharing/api/v1/shares";
/// The share type for links.
const LINK_SHARE_TYPE: u8 = 3;
/// Nextcloud's permission bits for reading and for adding files.
const READ: u8 = 1;
const CREATE: u8 = 4;
/// What clients get in place of a link's password.
const REDACTED: &str = "redacted";
/// The length of the date at the start of a timestamp.
const DATE_CHARS: usize = "2027-03-20".len();
/// The number of links read per page, and the maximum number of pages.
const LINKS_PER_PAGE: usize = 100;
const MAX_PAGES: usize = 50;

/// A call that reads or changes a user's links.
pub(crate) struct ShareCall {
    /// The method of the request.
    pub method: String,
    /// The numeric ID of a link, or empty for the whole collection.
    pub link_id: String,
    pub params: Params,
    /// The URL of this server.
    pub server_url: String,
    /// True for a mobile app, whose paths may start with a folder of the private project.
    pub is_from_phone: bool,
}

/// A link with its path as clients see it, which starts with the project name.
struct LinkWithPath {
    share: Share,
    full_path: DrivePath,
    /// [`Reach::Item`], unless the link's target is something other than the item at the path.
    reach: Reach,
}

impl ShareCall {
    /// Runs the call and returns the response data.
    ///
    /// # Errors
    /// `Invalid` for features that Larder does not support; `NotFound`; errors from
    /// [`larder_services::ShareLinks::create`] and related methods.
    pub(crate) fn run(&self, services: &Services, caller: &Caller) -> Result<Value> {
        let names_link = !self.link_id.is_empty();
        match self.method.as_str() {
            "GET" if !names_link => self.list(services, caller),
            "POST" if !names_link => self.add(services, caller),
            "GET" if names_link => Ok(json!([self.to_json(&self.link(services, caller)?)])),
            "PUT" if names_link => {
                let share = self.link(services, caller)?.share;
                let update = without_repeated(self.requested_update(share.kind)?, &share);
                services
                    .shares()
                    .change(caller, &share.project, &share.id, &update)?;
                Ok(self.to_json(&self.link(services, caller)?))
            }
            "DELETE" if names_link => {
                let Share { id, project, .. } = self.link(services, caller)?.share;
                services
                    .shares()
                    .remove(caller, &project, &id)
                    .map(|()| json!([]))
            }
            _ => Err(Error::not_found("there is no such call")),
        }
    }

    fn list(&self, services: &Services, caller: &Caller) -> Result<Value> {
        if self.params.is_set("shared_with_me") {
            return Ok(json!([]));
        }

        let Some(requested) = self.params.text("path").map(DrivePath::parse).transpose()? else {
            let links = own_links(services, caller)?;
            return Ok(links.iter().map(|link| self.to_json(link)).collect());
        };

        let stored = self.stored_path(services, caller, &requested)?;
        let lists_children = self.params.is_set("subfiles");
        let mut links = reaching_links(services, caller, &stored)?;
        if stored.names().is_empty() && lists_children {
            for project in services.access().visible_projects(caller)?.iter() {
                let top = DrivePath::from(vec![project.name.clone()]);
                links.extend(reaching_links(services, caller, &top)?);
            }
        }

        let mut listed = Vec::new();
        for mut link in links {
            let is_wanted = if lists_children {
                let parent = link.full_path.split().map(|(parent, _)| parent);
                parent.as_ref() == Some(&stored)
            } else {
                link.full_path == stored
            };
            if is_wanted {
                // Apps match links with files by the path that they asked for.
                let below = &link.full_path.names()[stored.names().len()..];
                link.full_path = [requested.names(), below].concat().into();
                listed.push(self.to_json(&link));
            }
        }
        Ok(listed.into())
    }

    /// Returns the path, starting with a project, that the client's `path` stands for.
    fn stored_path(
        &self,
        services: &Services,
        caller: &Caller,
        path: &DrivePath,
    ) -> Result<DrivePath> {
        if self.is_from_phone {
            auto_upload::stored_path(services, caller, path)
        } else {
            Ok(path.clone())
        }
    }

    fn add(&self, services: &Services, caller: &Caller) -> Result<Value> {
        if self.params.text("shareType") != Some(LINK_SHARE_TYPE.to_string()) {
            return Err(Error::invalid(
                "this server only shares through links: to add people to the project, use a \
                 browser",
            ));
        }

        let full_path = DrivePath::parse(self.params.text("path").unwrap_or_default())?;
        let stored = self.stored_path(services, caller, &full_path)?;
        let (project, names) = stored
            .names()
            .split_first()
            .ok_or_else(|| Error::invalid("path: missing"))?;
        let settings = self.requested_update(ShareKind::default())?;
        let new_share = NewShare {
            path: DrivePath::from(names.to_vec()).to_text(),
            kind: settings.kind,
            expires: settings.expires,
            password: settings.password.flatten(),
            ..NewShare::default()
        };

        let (link, _) = retry(|| {
            services
                .shares()
                .create(caller, &project.to_string_lossy(), &new_share)?
                .commit()
        })?;
        Ok(self.to_json(&LinkWithPath {
            share: services.shares().describe(caller, link)?,
            full_path,
            reach: Reach::Item,
        }))
    }

    /// Returns the settings given in the request, for a link that is of the kind `current`. An
    /// absent parameter leaves its setting unchanged (`None`), and an empty expiry date or password
    /// clears that setting (`Some(None)`).
    fn requested_update(&self, current: ShareKind) -> Result<ShareUpdate> {
        // Reject this rather than ignoring it, because the user would rely on downloads being
        // disabled.
        let attributes = self.params.text("attributes").unwrap_or_default();
        if self.params.is_set("hideDownload") || forbids_downloads(&attributes) {
            return Err(Error::invalid("downloads cannot be disabled for a link"));
        }

        let permissions = match self.params.text("permissions").as_deref() {
            None | Some("") => None,
            Some(text) => Some(
                text.parse::<u8>()
                    .map_err(|_| Error::invalid("permissions: expected a number"))?,
            ),
        };
        let kind = match permissions.filter(|bits| bits & (READ | CREATE) != 0) {
            Some(bits) if bits & CREATE == 0 => Some(ShareKind::Read),
            Some(bits) if bits & READ == 0 => Some(ShareKind::Upload),
            Some(_) => Some(ShareKind::Both),
            None if self.params.text("publicUpload").is_some() => {
                Some(with_uploads(current, self.params.is_set("publicUpload"))?)
            }
            None => None,
        };

        let expires = match self.params.text("expireDate").as_deref() {
            None => None,
            Some("") => Some(None),
            Some(day) => Some(Some(end_of_day(day)?)),
        };
        let password = match self.params.text("password") {
            None => None,
            Some(password) if password.is_empty() => Some(None),
            Some(password) => Some(Some(password)),
        };

        Ok(ShareUpdate {
            kind,
            expires,
            password,
            ..ShareUpdate::default()
        })
    }

    /// Returns the link named in the URL.
    fn link(&self, services: &Services, caller: &Caller) -> Result<LinkWithPath> {
        let mut links = own_links(services, caller)?;
        links.retain(|link| numeric_id(&link.share).to_string() == self.link_id);
        // Numeric IDs are truncated, so two links can share one. Do not guess which is meant.
        if links.len() != 1 {
            return Err(Error::not_found("there is no such link"));
        }
        Ok(links.remove(0))
    }

    fn to_json(&self, listed: &LinkWithPath) -> Value {
        let LinkWithPath {
            share,
            full_path,
            reach,
        } = listed;
        let Share {
            kind,
            by,
            is_folder,
            link,
            ..
        } = share;
        // Apps offer a URL as the link to this item, so withhold a URL that opens more than that.
        let (link, label) = match reach {
            Reach::Above => (None, "Link to a folder above"),
            Reach::Copy => (None, "Link to a selection of photos"),
            _ if link.is_none() => (None, "Created elsewhere"),
            _ => (link.as_ref(), ""),
        };
        let secret = link.and_then(|link| link.rsplit('/').next());
        let mut permissions = 0;
        if kind.allows_read() {
            permissions |= READ;
        }
        if kind.allows_upload() {
            permissions |= CREATE;
        }
        // Clients detect a password from the `password` and `share_with` fields.
        let password = share.password.then_some(REDACTED);
        let expiration = share
            .expires
            .as_ref()
            .map(|end| format!("{end:.DATE_CHARS$} 00:00:00"));

        json!({
            "id": numeric_id(share).to_string(),
            "share_type": LINK_SHARE_TYPE,
            "uid_owner": by,
            "displayname_owner": by,
            "uid_file_owner": by,
            "displayname_file_owner": by,
            // An app learns the secrets of exactly those links that it may change.
            "can_edit": secret.is_some(),
            "can_delete": secret.is_some(),
            "permissions": permissions,
            "stime": time::parse("created_at", &share.created_at).unwrap_or_default().secs(),
            "expiration": expiration,
            "path": full_path.to_string(),
            "item_type": if *is_folder { "folder" } else { "file" },
            "password": password,
            "share_with": password,
            "token": secret,
            "url": secret.map(|secret| format!("{}/s/{secret}", self.server_url)),
            "label": label,
            "note": "",
            "hide_download": 0,
        })
    }
}

/// Returns the kind of a link after uploads have been switched on or off. Unlike in Nextcloud, this
/// never changes whether visitors can read.
fn with_uploads(current: ShareKind, allows_upload: bool) -> Result<ShareKind> {
    match (current.allows_read(), allows_upload) {
        (true, true) => Ok(ShareKind::Both),
        (true, false) => Ok(ShareKind::Read),
        (false, true) => Ok(ShareKind::Upload),
        (false, false) => Err(Error::invalid(
            "this link only accepts uploads: remove it to stop them",
        )),
    }
}

/// Drops the values that only repeat what the client was told about `share`. They are not exact, so
/// they would extend the link to the end of its last day, or give it a password that anyone knows.
fn without_repeated(mut update: ShareUpdate, share: &Share) -> ShareUpdate {
    if let (Some(Some(requested)), Some(current)) = (&update.expires, &share.expires)
        && requested.get(..DATE_CHARS) == current.get(..DATE_CHARS)
    {
        update.expires = None;
    }
    if share.password && matches!(&update.password, Some(Some(password)) if password == REDACTED) {
        update.password = None;
    }
    update
}

/// Returns the links of all members that reach the item at `full_path` or something in it, each with
/// the path of the item that it reaches. A link to copies appears once for each original.
fn reaching_links(
    services: &Services,
    caller: &Caller,
    full_path: &DrivePath,
) -> Result<Vec<LinkWithPath>> {
    let Some((name, names)) = full_path.names().split_first() else {
        return Ok(Vec::new());
    };
    let opened =
        services
            .access()
            .open_project(caller, &name.to_string_lossy(), ProjectAction::Read);
    let Some(project) = existing(opened)? else {
        return Ok(Vec::new());
    };
    let path = DrivePath::from(names.to_vec());
    let Some(node) = existing(project.drive.resolve(&path))? else {
        return Ok(Vec::new());
    };

    let readers = services.readers();
    let reaching = readers.of(project.number, &[node.id])?.links;
    let mut links = Vec::new();
    for found in readers.describe_links(caller, &project, reaching)? {
        let mut items = Vec::new();
        match (found.reach, &found.share.path) {
            (Reach::Above, _) => items.push((path.clone(), node.is_folder(), Reach::Above)),
            (Reach::Item, _) => items.push((path.clone(), node.is_folder(), Reach::Item)),
            (Reach::Inside, Some(target)) => {
                items.push((
                    DrivePath::from_text(target)?,
                    found.share.is_folder,
                    Reach::Item,
                ));
            }
            _ => {}
        }
        for original in &found.originals {
            items.push((DrivePath::from_text(original)?, false, Reach::Copy));
        }

        for (path, is_folder, reach) in items {
            links.push(LinkWithPath {
                share: Share {
                    is_folder,
                    ..found.share.clone()
                },
                full_path: [std::slice::from_ref(name), path.names()].concat().into(),
                reach,
            });
        }
    }
    Ok(links)
}

/// Returns the caller's links, except those to deleted files and folders.
fn own_links(services: &Services, caller: &Caller) -> Result<Vec<LinkWithPath>> {
    let projects = services.access().visible_projects(caller)?;
    let with_path = |share: Share| {
        let project = projects
            .iter()
            .find(|project| project.id == share.project)?;
        let path = DrivePath::from_text(share.path.as_ref()?).ok()?;
        let names = [&project.name].into_iter().chain(path.names());
        let full_path = names.cloned().collect::<Vec<Name>>().into();
        Some(LinkWithPath {
            share,
            full_path,
            reach: Reach::Item,
        })
    };

    let mut links = Vec::new();
    let mut after = None;
    for _ in 0..MAX_PAGES {
        let page = services
            .shares()
            .list_own(caller, after.as_ref(), LINKS_PER_PAGE)?;
        links.extend(page.items.into_iter().filter_map(with_path));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(links)
}

/// Returns the numeric ID by which clients know a link, which is the first 31 bits of its ID. The
/// Android client cannot handle larger numbers.
fn numeric_id(share: &Share) -> u32 {
    let digits = share.id.get(..8).unwrap_or_default();
    u32::from_str_radix(digits, 16).unwrap_or_default() >> 1
}

/// Returns the last second of a day in UTC. Some clients append a time to the date, which is
/// ignored.
fn end_of_day(day: &str) -> Result<String> {
    let end = format!("{day:.DATE_CHARS$}T23:59:59Z")
        .parse::<jiff::Timestamp>()
        .ok();
    let end =
        end.ok_or_else(|| Error::invalid("expireDate: expected a date such as 2027-03-20"))?;
    Ok(time::rfc3339(Timestamp::new(end.as_second(), 0)))
}

/// Returns true if the JSON list of share `attributes` turns off downloads. Before Nextcloud 30,
/// `value` was called `enabled`. Source: Nextcloud's "OCS Share API", "Share attributes".
fn forbids_downloads(attributes: &str) -> bool {
    let attributes: Vec<Value> = serde_json::from_str(attributes).unwrap_or_default();
    attributes.iter().any(|attribute| {
        let is_off = attribute["value"] == false || attribute["enabled"] == false;
        attribute["key"] == "download" && is_off
    })
}

//! Share links, as clients of Nextcloud list, make, change and remove them. They are those of the web app,
//! with the same permissions. Shares with users and groups are refused: Larder has projects for that.
//!
//! Sources: Nextcloud, "OCS Share API"; nextcloud/android-library, `ShareXMLParser.java`;
//! nextcloud/NextcloudKit, `NextcloudKit+Share.swift`.

use super::fields::Fields;
use larder_core::{DrivePath, Error, Name, Result, Timestamp};
use larder_messages::{Share, time};
use larder_team::{Caller, NewShare, ShareKind, ShareUpdate, Team, retry};
use serde_json::{Value, json};

/// The name of the calls.
pub(crate) const CALL: &str = "apps/files_sharing/api/v1/shares";
/// The type of share that is a link.
const LINK: u8 = 3;
/// The permissions to read and to add files.
const READ: u8 = 1;
const CREATE: u8 = 4;
/// Links that are read at once, and the most such pages.
const LINKS_AT_ONCE: usize = 100;
const PAGES_MAX: usize = 50;

/// A call about the links of a user.
pub(crate) struct ShareCall {
    /// The method of the request.
    pub method: String,
    /// The number of a link; empty for all of them.
    pub number: String,
    pub fields: Fields,
    /// The URL of this server.
    pub server: String,
}

/// A link, with the place that clients know: the name of the project, and the path in it.
struct PlacedLink {
    share: Share,
    place: DrivePath,
}

impl ShareCall {
    /// Carries the call out, and returns the data of its answer.
    ///
    /// # Errors
    /// `Invalid` for what Larder does not have; `NotFound`; errors of [`larder_team::ShareLinks::make`] and
    /// its siblings.
    pub(crate) fn run(&self, team: &Team, by: &Caller) -> Result<Value> {
        match (self.method.as_str(), self.number.is_empty()) {
            ("GET", true) => self.list(team, by),
            ("POST", true) => self.add(team, by),
            ("GET", false) => Ok(json!([self.shown(&self.link(team, by)?)])),
            ("PUT", false) => {
                let Share { id, project, .. } = self.link(team, by)?.share;
                team.shares().change(by, &project, &id, &self.change()?)?;
                Ok(self.shown(&self.link(team, by)?))
            }
            ("DELETE", false) => {
                let Share { id, project, .. } = self.link(team, by)?.share;
                team.shares().remove(by, &project, &id).map(|()| json!([]))
            }
            _ => Err(Error::not_found("there is no such call")),
        }
    }

    fn list(&self, team: &Team, by: &Caller) -> Result<Value> {
        if self.fields.is_set("shared_with_me") {
            return Ok(json!([]));
        }
        let wanted = self.fields.text("path").map(DrivePath::parse).transpose()?;
        let is_in_folder = self.fields.is_set("subfiles");
        let is_wanted = |link: &&PlacedLink| match &wanted {
            Some(folder) if is_in_folder => link.place.split().is_some_and(|(above, _)| above == *folder),
            Some(place) => link.place == *place,
            None => true,
        };
        Ok(own_links(team, by)?.iter().filter(is_wanted).map(|link| self.shown(link)).collect())
    }

    fn add(&self, team: &Team, by: &Caller) -> Result<Value> {
        if self.fields.text("shareType") != Some(LINK.to_string()) {
            return Err(Error::invalid(
                "this server shares by links: add people to the project in a browser",
            ));
        }
        let place = DrivePath::parse(self.fields.text("path").unwrap_or_default())?;
        let (project, names) = place.names().split_first().ok_or_else(|| Error::invalid("path: missing"))?;
        let ShareUpdate { kind, expires, password, .. } = self.change()?;
        let new = NewShare {
            path: DrivePath::from(names.to_vec()).to_text(),
            kind,
            expires: expires.flatten(),
            password: password.flatten(),
            ..NewShare::default()
        };
        let (link, _) = retry(|| team.shares().make(by, &project.to_string_lossy(), &new)?.commit())?;
        Ok(self.shown(&PlacedLink { share: team.shares().listed(by, link)?, place }))
    }

    /// Returns the settings that the request names. An empty one is removed.
    fn change(&self) -> Result<ShareUpdate> {
        // The user would rely on it.
        if self.fields.is_set("hideDownload") {
            return Err(Error::invalid("what a link shows can always be downloaded"));
        }
        let filled = |name| self.fields.text(name).map(|text| Some(text).filter(|text| !text.is_empty()));
        let permissions = filled("permissions").flatten().map(|text| text.parse::<u8>()).transpose();
        let kind = match permissions.map_err(|_| Error::invalid("permissions: expected a number"))? {
            Some(bits) if bits & CREATE == 0 => Some(ShareKind::Read),
            Some(bits) if bits & READ == 0 => Some(ShareKind::Upload),
            Some(_) => Some(ShareKind::Both),
            None if self.fields.is_set("publicUpload") => Some(ShareKind::Both),
            None => self.fields.text("publicUpload").map(|_| ShareKind::Read),
        };
        let expires = filled("expireDate").map(|day| day.as_deref().map(end_of).transpose()).transpose()?;
        Ok(ShareUpdate { kind, expires, password: filled("password"), ..ShareUpdate::default() })
    }

    /// Returns the link that the address names.
    fn link(&self, team: &Team, by: &Caller) -> Result<PlacedLink> {
        let mut links = own_links(team, by)?;
        links.retain(|link| number_of(&link.share).to_string() == self.number);
        links.pop().filter(|_| links.is_empty()).ok_or_else(|| Error::not_found("there is no such link"))
    }

    fn shown(&self, PlacedLink { share, place }: &PlacedLink) -> Value {
        let Share { kind, by, is_folder, link, .. } = share;
        let secret = link.as_ref().and_then(|link| link.rsplit('/').next());
        let permissions = u8::from(kind.shows()) * READ + u8::from(kind.takes_files()) * CREATE;
        // Clients see by both that there is a password.
        let password = share.password.then_some("redacted");
        json!({
            "id": number_of(share).to_string(),
            "share_type": LINK,
            "uid_owner": by,
            "displayname_owner": by,
            "uid_file_owner": by,
            "displayname_file_owner": by,
            "can_edit": true,
            "can_delete": true,
            "permissions": permissions,
            "stime": time::parse("made", &share.made).unwrap_or_default().secs(),
            "expiration": share.expires.as_ref().map(|end| format!("{end:.10} 00:00:00")),
            "path": place.to_string(),
            "item_type": if *is_folder { "folder" } else { "file" },
            "password": password,
            "share_with": password,
            "token": secret,
            "url": secret.map(|secret| format!("{}/s/{secret}", self.server)),
            "label": "",
            "note": "",
            "hide_download": 0,
        })
    }
}

/// Returns the links of the caller, without those to what is deleted.
fn own_links(team: &Team, by: &Caller) -> Result<Vec<PlacedLink>> {
    let projects = team.access().visible_projects(by)?;
    let placed = |share: Share| {
        let project = projects.iter().find(|project| project.id == share.project)?;
        let path = DrivePath::from_text(share.path.as_ref()?).ok()?;
        let names = [&project.name].into_iter().chain(path.names());
        let place = names.cloned().collect::<Vec<Name>>().into();
        Some(PlacedLink { share, place })
    };
    let mut links = Vec::new();
    let mut after = None;
    for _ in 0..PAGES_MAX {
        let page = team.shares().list_own(by, after.as_ref(), LINKS_AT_ONCE)?;
        links.extend(page.items.into_iter().filter_map(placed));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(links)
}

/// Returns the number by which clients know a link: the first 31 bits of its id. Those for Android take no
/// more.
fn number_of(share: &Share) -> u32 {
    let digits = share.id.get(..8).unwrap_or_default();
    u32::from_str_radix(digits, 16).unwrap_or_default() >> 1
}

/// Returns the last second of a day in UTC. Some clients write a time after the day.
fn end_of(day: &str) -> Result<String> {
    let end = format!("{day:.10}T23:59:59Z").parse::<jiff::Timestamp>().ok();
    let end = end.ok_or_else(|| Error::invalid("expireDate: expected a day such as 2027-03-20"))?;
    Ok(time::rfc3339(Timestamp::new(end.as_second(), 0)))
}

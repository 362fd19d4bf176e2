//! The selective sync placement of each folder on a device. Placements are derived from the
//! device's rules, the same ones that `larder rules` shows.

use super::selective::device_and_project;
use crate::call::ApiCall;
use crate::files::{open_named_project, parse_path};
use crate::page::{MAX_PAGE_TEXT_BYTES, PageRequest};
use crate::reply::{HandlerResult, Reply};
use larder_api_common::rules::{self, RuleAuthor};
use larder_core::{DrivePath, Name, NodeKind, Result};
use larder_device_proto::{RulesRecord, WireRulesUpdate};
use larder_drive::{FolderSize, ListStart, SortBy, SortOrder};
use larder_policy::selective_sync::{Placement, Rule, Rules, with_placement};
use larder_services::{ProjectAction, Token, retry};
use larder_store::DirEntry;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use utoipa::ToSchema;

/// Maximum number of subfolders that are listed.
const MAX_FOLDERS: usize = 1000;
/// Maximum number of entries read to compute the sizes in one response.
const MAX_COUNTED_ENTRIES: usize = 100_000;
/// Size of one folder in a response, in bytes, excluding its parent's path.
const FOLDER_BYTES: usize = 700;

/// How a device treats a folder. A `pinned` folder is always kept on the device, the files of an
/// `on-demand` folder are fetched when they are opened, and an `excluded` folder is hidden.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FolderPlacement {
    Pinned,
    OnDemand,
    Excluded,
}

/// A device's rules for a project.
#[derive(Serialize, ToSchema)]
pub(crate) struct RuleList {
    /// The ID of the device.
    id: String,
    /// The placement of the project root, which applies unless a rule overrides it.
    placement: FolderPlacement,
    /// The rules. The last one that matches a path applies.
    rules: Vec<RuleEntry>,
}

/// One of a device's rules.
#[derive(Serialize, ToSchema)]
pub(crate) struct RuleEntry {
    /// The rule as `larder rules` shows it, such as `exclude *.iso`.
    text: String,
    /// The path that the rule applies to. Null if the rule is a pattern.
    path: Option<String>,
    placement: FolderPlacement,
}

/// A new placement for a folder. Pattern rules, and rules for paths under the folder, remain in
/// effect.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlacementChange {
    /// The ID or name of the project. Defaults to `home`.
    project: Option<String>,
    /// The path in the project, or an empty string for the whole project.
    path: String,
    placement: FolderPlacement,
}

/// A folder, and how a device treats it.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacedFolder {
    /// The folder's ID in the project.
    id: String,
    /// The path in the project.
    path: String,
    /// The folder's name.
    name: String,
    placement: FolderPlacement,
    /// The total size of all files under the folder, in bytes.
    total_size: u64,
    /// False if the folder has too many files to count, in which case `total_size` is a lower
    /// bound.
    total_size_known: bool,
}

/// Returns the rules of a device.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let project = call.query()?.non_empty("project")?;
    let (device, handle) = device_and_project(call, call.param("id"), project.as_deref())?;
    Ok(Reply::ok(&describe(
        &device,
        &rules::read(&handle.drive, &device.id)?,
    )?))
}

/// Sets the placement of a folder.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let PlacementChange {
        project,
        path,
        placement,
    } = call.json()?;
    let path = parse_path("path", &path)?;
    let (device, handle) = device_and_project(call, call.param("id"), project.as_deref())?;
    let caller = call.require_caller()?;
    let author = RuleAuthor {
        user: &caller.user,
        device: caller.token().map_or("", |own| &own.name),
    };

    let record = retry(|| {
        let record = rules::read(&handle.drive, &device.id)?;
        let text = with_placement(&record.text, &path, placement.into())?;
        if text == record.text {
            return Ok(record);
        }
        let update = WireRulesUpdate {
            text,
            version: record.version,
        };
        rules::set(&handle.drive, &device, update, &author)
    })?;
    Ok(Reply::ok(&describe(&device, &record)?))
}

/// Lists a folder's subfolders, sorted by name, with their placements and sizes.
pub(crate) fn folders(call: &ApiCall) -> HandlerResult {
    let query = call.query()?;
    let path_text = query.text("path")?.unwrap_or_default();
    let path = parse_path("path", &path_text)?;
    let project = query.non_empty("project")?;
    let (device, handle) = device_and_project(call, call.param("id"), project.as_deref())?;
    let record = rules::read(&handle.drive, &device.id)?;
    let rules = Rules::parse_stored(&record.text)?.for_folder(&path);

    // If the caller is itself a device, filter the drive by the caller's own rules, as all other
    // endpoints do.
    let caller = call.require_caller()?;
    let drive = open_named_project(&call.services, caller, &handle.id, ProjectAction::Read)?.drive;

    let folder = drive.resolve(&path)?.id;
    let order = SortOrder {
        by: SortBy::Name,
        is_descending: false,
    };
    // Folders are listed before files, so the first page has them all, up to the limit.
    let mut found = drive
        .listing()
        .page(folder, order, ListStart::First, MAX_FOLDERS)?
        .items;
    found.retain(|entry| entry.node.is_folder());

    let budget = Cell::new(MAX_COUNTED_ENTRIES);
    let to_entry = |DirEntry { name, node }: DirEntry| {
        // Spend at most half of the remaining budget, so that a large folder leaves some for later
        // ones.
        let size = FolderSize::measure(&drive, node.id, budget.get() / 2)?;
        budget.set(budget.get() - size.entries);
        Ok(PlacedFolder {
            id: node.id.to_string(),
            placement: rules.placement(&name, NodeKind::Folder).placement.into(),
            name: name.to_string_lossy().into_owned(),
            path: path.join(name).to_text(),
            total_size: size.bytes,
            total_size_known: size.is_complete,
        })
    };

    let key =
        |entry: &DirEntry| format!("{}/{}", Name::to_string_lossy(&entry.name), entry.node.id);
    PageRequest::from_call(call, &format!("{} {folder}", handle.id))?
        .at_most(MAX_PAGE_TEXT_BYTES / (path_text.len() + FOLDER_BYTES))
        .fill_from(found, key, to_entry)
}

fn describe(device: &Token, record: &RulesRecord) -> Result<RuleList> {
    let rules = Rules::parse_stored(&record.text)?;
    let entry = |rule: &Rule| RuleEntry {
        text: rule.to_string(),
        path: rule.path().as_ref().map(larder_core::DrivePath::to_text),
        placement: rule.placement.into(),
    };
    Ok(RuleList {
        id: device.id.clone(),
        placement: rules
            .placement(&DrivePath::default(), NodeKind::Folder)
            .placement
            .into(),
        rules: rules.rules().iter().map(entry).collect(),
    })
}

impl From<Placement> for FolderPlacement {
    fn from(placement: Placement) -> Self {
        match placement {
            Placement::Pinned => Self::Pinned,
            Placement::OnDemand => Self::OnDemand,
            Placement::Excluded => Self::Excluded,
        }
    }
}

impl From<FolderPlacement> for Placement {
    fn from(placement: FolderPlacement) -> Self {
        match placement {
            FolderPlacement::Pinned => Self::Pinned,
            FolderPlacement::OnDemand => Self::OnDemand,
            FolderPlacement::Excluded => Self::Excluded,
        }
    }
}

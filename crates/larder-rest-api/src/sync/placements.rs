//! The placement of each folder on a device. It follows from the rules of the device, the same ones that
//! `larder admin rules` shows.

use super::selective::device_in;
use crate::call::ApiCall;
use crate::files::{enter_project, path_in_text};
use crate::page::{PAGE_TEXT_BYTES, Section};
use crate::reply::{Outcome, Reply};
use larder_api::rules::{self, RuleAuthor};
use larder_core::{DrivePath, Name, NodeId, NodeKind, Result, stop};
use larder_drive::{Drive, ListStart, SortBy, SortOrder};
use larder_policy::rules::{Placement, Rule, Rules, with_placement};
use larder_protocol::{RulesRecord, WireRulesUpdate};
use larder_store::DirEntry;
use larder_store::catalog::entries;
use larder_team::{ProjectAction, Token, retry};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use utoipa::ToSchema;

/// The most entries of a folder among which its folders are looked for. They have the size 0, so they come
/// first by size, with the empty files.
const FOLDERS_MAX: usize = 1000;
/// The most entries that are read for the sizes in an answer.
const COUNTED_MAX: usize = 100_000;
/// The length of a folder in an answer without the path above it, in bytes.
const FOLDER_BYTES: usize = 700;

/// How a device treats a folder: it always keeps a `pinned` one, fetches the files of one that is `on-demand`
/// when they are opened, and hides an `excluded` one.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FolderPlacement {
    Pinned,
    OnDemand,
    Excluded,
}

/// The rules of a device in a project.
#[derive(Serialize, ToSchema)]
pub(crate) struct RuleList {
    /// The id of the device.
    id: String,
    /// The placement of the project itself, which applies unless a rule says otherwise.
    placement: FolderPlacement,
    /// The rules. The last one that matches a path applies.
    rules: Vec<RuleEntry>,
}

/// A rule of a device.
#[derive(Serialize, ToSchema)]
pub(crate) struct RuleEntry {
    /// The rule as `larder admin rules` shows it, such as `exclude *.iso`.
    text: String,
    /// The path that it is for; null for a pattern.
    path: Option<String>,
    placement: FolderPlacement,
}

/// The placement of a folder. Rules for paths below it, and patterns, keep their effect.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlacementChange {
    /// The id or the name of the project; `home` without it.
    project: Option<String>,
    /// The path in the project; an empty text for the whole project.
    path: String,
    placement: FolderPlacement,
}

/// A folder, and how a device treats it.
#[derive(Serialize, ToSchema)]
pub(crate) struct PlacedFolder {
    /// The id in the project.
    id: String,
    /// The path in the project.
    path: String,
    /// The last name of the path.
    name: String,
    placement: FolderPlacement,
    /// The size of all files below it, in bytes.
    total_size: u64,
    /// False if it has too many files to count: then it has at least `total_size`.
    total_size_known: bool,
}

/// Returns the rules of a device.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let project = call.query()?.filled("project")?;
    let (device, entered) = device_in(call, call.param("id"), project.as_deref())?;
    Ok(Reply::ok(&shown(&device, &rules::read(&entered.drive, &device.id)?)?))
}

/// Sets the placement of a folder.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let PlacementChange { project, path, placement } = call.json()?;
    let path = path_in_text("path", &path)?;
    let (device, entered) = device_in(call, call.param("id"), project.as_deref())?;
    let by = call.by()?;
    let writer = RuleAuthor { user: &by.user, on: by.token().map_or("", |own| &own.name) };
    let ruled = retry(|| {
        let ruled = rules::read(&entered.drive, &device.id)?;
        let text = with_placement(&ruled.text, &path, placement.into())?;
        if text == ruled.text {
            return Ok(ruled);
        }
        rules::set(&entered.drive, &device, WireRulesUpdate { text, version: ruled.version }, &writer)
    })?;
    Ok(Reply::ok(&shown(&device, &ruled)?))
}

/// Lists the folders in a folder by name, with their placements and sizes.
pub(crate) fn folders(call: &ApiCall) -> Outcome {
    let query = call.query()?;
    let text = query.text("path")?.unwrap_or_default();
    let path = path_in_text("path", &text)?;
    let (device, entered) = device_in(call, call.param("id"), query.filled("project")?.as_deref())?;
    let rules = Rules::parse_stored(&rules::read(&entered.drive, &device.id)?.text)?.within(&path);
    // A device that asks sees only what its own rules show, as everywhere else.
    let drive = enter_project(&call.team, call.by()?, &entered.id, ProjectAction::Read)?.drive;
    let folder = drive.resolve(&path)?.id;
    let order = SortOrder { by: SortBy::Size, is_descending: false };
    let mut found = drive.listing().page(folder, order, ListStart::First, FOLDERS_MAX)?.items;
    found.retain(|entry| entry.node.is_folder());
    let countable = Cell::new(COUNTED_MAX);
    let shown = |DirEntry { name, node }: DirEntry| {
        // A large folder leaves some for those after it.
        let size = FolderSize::measure(&drive, node.id, countable.get() / 2)?;
        countable.set(countable.get() - size.entries);
        Ok(PlacedFolder {
            id: node.id.to_string(),
            placement: rules.placement(&name, NodeKind::Folder).placement.into(),
            name: name.to_string_lossy().into_owned(),
            path: path.join(name).to_text(),
            total_size: size.bytes,
            total_size_known: size.is_whole,
        })
    };
    let key = |entry: &DirEntry| format!("{}/{}", Name::to_string_lossy(&entry.name), entry.node.id);
    Section::from_call(call, &format!("{} {folder}", entered.id))?
        .at_most(PAGE_TEXT_BYTES / (text.len() + FOLDER_BYTES))
        .fill_from(found, key, shown)
}

/// The size of the files below a folder.
#[derive(Default)]
struct FolderSize {
    bytes: u64,
    /// The number of entries that were read.
    entries: usize,
    /// True if these were all.
    is_whole: bool,
}

impl FolderSize {
    /// Adds up the files among at most `most` entries.
    fn measure(drive: &Drive, top: NodeId, most: usize) -> Result<Self> {
        let mut size = Self::default();
        let mut folders = vec![top];
        while let Some(folder) = folders.pop() {
            stop::check()?;
            for entry in entries(drive.catalog(), folder) {
                if size.entries == most {
                    return Ok(size);
                }
                size.entries += 1;
                let node = entry?.node;
                size.bytes = size.bytes.saturating_add(node.size_bytes());
                folders.extend(node.is_folder().then_some(node.id));
            }
        }
        Ok(Self { is_whole: true, ..size })
    }
}

fn shown(device: &Token, ruled: &RulesRecord) -> Result<RuleList> {
    let rules = Rules::parse_stored(&ruled.text)?;
    let entry = |rule: &Rule| RuleEntry {
        text: rule.to_string(),
        path: rule.path().as_ref().map(larder_core::DrivePath::to_text),
        placement: rule.placement.into(),
    };
    Ok(RuleList {
        id: device.id.clone(),
        placement: rules.placement(&DrivePath::default(), NodeKind::Folder).placement.into(),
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

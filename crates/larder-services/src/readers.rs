//! Answers "who can read this?" with the members, open invitations and share links that reach a
//! file or folder.
//!
//! Everything that shows an audience, warns of a change to one, or compares two of them asks
//! [`Readers::of`], so that they all agree. [`Readers::earlier`] adds those who can read only the
//! versions that a move has left in another project.

use crate::SharedDeps;
use crate::access::{Access, ProjectAction, ProjectHandle};
use crate::callers::Caller;
use crate::drives::Drives;
use crate::records::{
    BY_KEY, InviteRecord, MemberRecord, RecordPage, Records, ShareLink, project_range,
};
use crate::shares::{CopyLinks, CopyPlaces, ShareLinks, with_folders_above};
use larder_core::{DrivePath, Node, NodeId, ProjectNumber, Result, existing};
use larder_drive::{HiddenFiles, desktop_trash, is_history_left, is_in_tree, left_histories};
use larder_rest_proto::{Reach, ReachingShare, Share};
use larder_store::catalog::RecordCursor;
use larder_store::catalog::moves::LeftHistory;
use larder_store::{Catalog, Commit, Durability};
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

/// A list of links is cut short once its paths exceed this many bytes in total, and so are its lists
/// of originals. A single path can be 512 KiB.
const MAX_PATH_BYTES: usize = 256 << 10;

/// Who can read some files or folders of one project.
#[derive(Debug)]
pub struct NodeReaders {
    /// The members of the project, sorted by name.
    pub members: Vec<MemberRecord>,
    /// The invitations to the project that are neither expired nor used up, oldest first.
    pub invites: Vec<InviteRecord>,
    /// The working links that reach any of the nodes, sorted by reach and then by ID.
    pub links: Vec<ReachingLink>,
}

/// A working share link, and how it reaches the nodes that were asked about.
#[derive(Debug)]
pub struct ReachingLink {
    /// The link. With [`Reach::Copy`], it may belong to another project.
    pub link: ShareLink,
    /// How the link reaches the nodes.
    pub reach: Reach,
    /// The link's target. `None` with [`Reach::Copy`].
    target: Option<NodeId>,
    /// The originals whose copies the link shows, as far as they are among or inside the nodes.
    originals: Vec<NodeId>,
    /// True if visitors can read each of the nodes, with everything in it.
    shows_all: bool,
}

impl NodeReaders {
    /// Returns true if nobody but the members can read any part of the nodes, or join to read it.
    pub fn is_members_only(&self) -> bool {
        let is_public = self.links.iter().any(|found| found.link.kind.allows_read());
        !is_public && self.invites.is_empty()
    }

    /// Returns the links whose visitors can read each of the nodes, and whatever is put into them.
    pub fn showing_links(&self) -> impl Iterator<Item = &ShareLink> {
        let showing = self.links.iter().filter(|found| found.shows_all);
        showing.map(|found| &found.link)
    }

    /// Returns the members that `other` lacks, sorted by name.
    pub fn members_beyond(&self, other: &Self) -> Vec<String> {
        let known: HashSet<_> = other.members.iter().map(|member| &member.user).collect();
        let users = self.members.iter().map(|member| &member.user);
        users
            .filter(|user| !known.contains(user))
            .cloned()
            .collect()
    }

    /// Returns the number of invitations that `other` lacks.
    pub fn invites_beyond(&self, other: &Self) -> usize {
        let known: HashSet<_> = other.invites.iter().map(|invite| &invite.id).collect();
        let ids = self.invites.iter().map(|invite| &invite.id);
        ids.filter(|id| !known.contains(id)).count()
    }

    /// Returns the number of [showing links](Self::showing_links) that `other` lacks.
    pub fn links_beyond(&self, other: &Self) -> usize {
        let known: HashSet<_> = other.showing_links().map(|link| &link.id).collect();
        let ids = self.showing_links().map(|link| &link.id);
        ids.filter(|id| !known.contains(id)).count()
    }

    /// Returns true if content that came here from `other` would gain a reader.
    pub fn exceeds(&self, other: &Self) -> bool {
        self.links_beyond(other) > 0
            || self.invites_beyond(other) > 0
            || !self.members_beyond(other).is_empty()
    }
}

/// Returns the projects that have versions of a project's node, or of files below it, because of
/// moves that have arrived but have not been recorded yet.
type MoveProbe =
    Box<dyn Fn(ProjectNumber, NodeId) -> Result<BTreeSet<ProjectNumber>> + Send + Sync>;

/// Finds out who can read files and folders.
pub struct Readers {
    records: Records,
    drives: Arc<Drives>,
    access: Arc<Access>,
    shares: Arc<ShareLinks>,
    move_probe: OnceLock<MoveProbe>,
}

impl Readers {
    pub(crate) fn new(deps: &SharedDeps, shares: &Arc<ShareLinks>) -> Arc<Self> {
        Arc::new(Self {
            records: deps.records.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
            shares: shares.clone(),
            move_probe: OnceLock::new(),
        })
    }

    /// Lets [`Readers::earlier`] ask `probe` too. Only the first call takes effect.
    pub(crate) fn set_move_probe(&self, probe: MoveProbe) {
        let _ = self.move_probe.set(probe);
    }

    /// Returns who can read `nodes` of a project, or a part of them. Checks no permissions. The
    /// cost depends on the number of members and links, not on the size of a folder.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; store errors.
    pub fn of(&self, project: ProjectNumber, nodes: &[NodeId]) -> Result<NodeReaders> {
        let now = self.records.latest_now();
        let mut invites = self.records.invites_to(project)?;
        invites.retain(|invite| !invite.is_spent(now));
        invites.sort_by_key(|invite| invite.created_at);

        Ok(NodeReaders {
            members: self.members(project)?,
            invites,
            links: self.links_reaching(project, nodes)?,
        })
    }

    fn members(&self, project: ProjectNumber) -> Result<Vec<MemberRecord>> {
        let members = self
            .records
            .all::<MemberRecord>(BY_KEY, &project_range(project))?;
        Ok(members.into_iter().map(|stored| stored.record).collect())
    }

    /// Returns the users, sorted by name, who are no members of `project`, but can read versions of
    /// `node` or of files below it in a project that those were moved from. Checks no permissions.
    ///
    /// # Errors
    /// Same as [`Readers::of`].
    pub fn earlier(&self, project: ProjectNumber, node: NodeId) -> Result<Vec<String>> {
        // The probe comes first, because it forgets a move once that has been recorded.
        let mut sources = match self.move_probe.get() {
            Some(probe) => probe(project, node)?,
            None => BTreeSet::new(),
        };
        let left = self.left_histories(project, node)?;
        sources.extend(left.iter().map(|left| left.project));

        let mut users = BTreeSet::new();
        for source in sources {
            users.extend(self.members(source)?.into_iter().map(|member| member.user));
        }
        for member in self.members(project)? {
            users.remove(&member.user);
        }
        Ok(users.into_iter().collect())
    }

    /// Like [`Readers::earlier`], for the response to a move. An error must not make the move look
    /// failed, so it is only logged.
    pub fn earlier_after_move(&self, project: ProjectNumber, node: NodeId) -> Vec<String> {
        self.earlier(project, node).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to find the earlier readers of moved files");
            Vec::new()
        })
    }

    /// Returns where other projects still have earlier versions of `node`, or of files below it.
    /// Removes the records of versions that have expired or were purged.
    pub(crate) fn left_histories(
        &self,
        project: ProjectNumber,
        node: NodeId,
    ) -> Result<Vec<LeftHistory>> {
        let drive = self.drives.open(project)?;
        let catalog = drive.catalog();
        let Some(node) = existing(catalog.node(node))? else {
            return Ok(Vec::new());
        };

        let mut found = Vec::new();
        let mut removal = Vec::new();
        for left in left_histories(&drive, &node)? {
            let is_left = match existing(self.records.project(left.project))? {
                // A deleted project may be restored.
                Some(source) if source.record.is_deleted() => continue,
                Some(_) => is_history_left(&*self.drives.open(left.project)?, left.source)?,
                None => false,
            };
            if is_left {
                found.push(left);
            } else if LeftHistory::list(catalog, Some(left.node))?.contains(&left) {
                removal.push(left.clear_op());
            }
        }

        if !removal.is_empty()
            && let Err(error) =
                catalog.commit(Commit::new(drive.now(), removal, Durability::Process))
        {
            tracing::debug!(%error, "failed to remove the records of expired versions");
        }
        Ok(found)
    }

    /// Returns those of `nodes` that have more readers than the folder they are in, because a link
    /// to the node itself shows them. Checks no permissions.
    ///
    /// # Errors
    /// Same as [`Readers::of`].
    pub fn linked(&self, project: ProjectNumber, nodes: &[NodeId]) -> Result<HashSet<NodeId>> {
        let mut links = self.links_in_project(project, &nodes.iter().copied().collect())?;
        links.retain(|found| found.reach == Reach::Item && found.link.kind.allows_read());
        Ok(links.iter().filter_map(|found| found.target).collect())
    }

    /// Returns a function that tells whether a link reaches a node of a project, other than by
    /// showing something inside it. The links are read once, so use this for a listing. Checks no
    /// permissions.
    ///
    /// # Errors
    /// Same as [`Readers::of`].
    pub fn link_test(
        &self,
        project: ProjectNumber,
    ) -> Result<impl FnMut(&Node) -> Result<bool> + Send + Sync + use<>> {
        let drive = self.drives.open(project)?;
        let withheld = self.shares.withheld_uploads(&drive)?;
        let mut linked = HashSet::new();
        let mut showing = HashSet::new();
        for found in self.links_in_project(project, &HashSet::from([NodeId::ROOT]))? {
            linked.extend(found.target);
            if found.link.kind.allows_read() {
                showing.extend(found.target);
            }
        }

        let shares = self.shares.clone();
        let mut copy_links = CopyLinks::default();
        let mut is_shown_by_place = HashMap::new();
        Ok(move |node: &Node| {
            if linked.contains(&node.id)
                || (node.is_file() && shares.shows_copy_of((project, node), &mut copy_links)?)
            {
                return Ok(true);
            }
            if showing.is_empty() {
                return Ok(false);
            }

            // A file with several hard links has more than one folder.
            let has_one_folder = node.is_folder() || (node.nlink == 1 && node.name.is_some());
            let place = if has_one_folder { node.parent } else { node.id };
            let is_shown = match is_shown_by_place.entry(place) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => {
                    let above = existing(with_folders_above(drive.catalog(), place))?;
                    *unknown.insert(above.is_some_and(|above| !above.is_disjoint(&showing)))
                }
            };
            match &withheld {
                Some(withheld) if is_shown => Ok(!withheld.hides(node)?),
                _ => Ok(is_shown),
            }
        })
    }

    fn links_reaching(
        &self,
        project: ProjectNumber,
        nodes: &[NodeId],
    ) -> Result<Vec<ReachingLink>> {
        let drive = self.drives.open(project)?;
        let nodes: HashSet<NodeId> = nodes.iter().copied().collect();
        let mut links = self.links_in_project(project, &nodes)?;

        for (link, all_originals) in self.shares.copies_of(project)? {
            let mut originals = Vec::new();
            for original in all_originals {
                if is_within_any(drive.catalog(), original, &nodes)? {
                    originals.push(original);
                }
            }
            if originals.is_empty() {
                continue;
            }

            // The copies may be inside the nodes too.
            match links.iter_mut().find(|found| found.link.id == link.id) {
                Some(found) => found.originals = originals,
                None => links.push(ReachingLink {
                    link,
                    reach: Reach::Copy,
                    target: None,
                    originals,
                    shows_all: false,
                }),
            }
        }

        links.sort_unstable_by(|a, b| (a.reach, &a.link.id).cmp(&(b.reach, &b.link.id)));
        Ok(links)
    }

    /// Returns the links that reach `nodes` themselves, and not only their shared copies.
    fn links_in_project(
        &self,
        project: ProjectNumber,
        nodes: &HashSet<NodeId>,
    ) -> Result<Vec<ReachingLink>> {
        let drive = self.drives.open(project)?;
        let catalog = drive.catalog();
        let without_trash = desktop_trash::hide_in(&drive);

        // How many of the nodes a link to each of these targets would show.
        let mut shown_counts: HashMap<NodeId, usize> = HashMap::new();
        let withheld = self.shares.withheld_uploads(&drive)?;
        for node in nodes {
            if let Some(withheld) = &withheld
                && let Some(file) = existing(catalog.node(*node))?
                && withheld.hides(&file)?
            {
                // Only a link to the file itself shows it.
                *shown_counts.entry(*node).or_default() += 1;
                continue;
            }
            for target in with_folders_above(catalog, *node)? {
                *shown_counts.entry(target).or_default() += 1;
            }
        }

        let mut links = Vec::new();
        for link in self.shares.active_in(project)? {
            let target = link.current_node(catalog)?;
            if !is_in_tree(catalog, target)? {
                continue;
            }

            let shown_count = match shown_counts.get(&target) {
                Some(count) if link.kind.allows_read() => *count,
                _ => 0,
            };
            let reach = if nodes.contains(&target) {
                Reach::Item
            } else if is_within_any(catalog, target, nodes)? {
                Reach::Inside
            } else if shown_count > 0 {
                Reach::Above
            } else {
                continue;
            };

            // A link does not work while its target is in a desktop's trash.
            if existing(without_trash.path_of(target))?.is_some() {
                links.push(ReachingLink {
                    link,
                    reach,
                    target: Some(target),
                    originals: Vec::new(),
                    shows_all: shown_count == nodes.len(),
                });
            }
        }
        Ok(links)
    }

    /// Describes links that reach a node of `project` to one of its members. Stops early once their
    /// paths are very long in total.
    ///
    /// # Errors
    /// Store errors.
    pub fn describe_links(
        &self,
        caller: &Caller,
        project: &ProjectHandle,
        links: Vec<ReachingLink>,
    ) -> Result<Vec<ReachingShare>> {
        let mut described = Vec::new();
        let mut path_bytes = 0;
        let mut original_bytes = 0;
        let mut places = CopyPlaces::default();
        for found in links {
            let mut originals = Vec::new();
            for original in found.originals {
                if let Some(path) = existing(project.drive.path_of(original))? {
                    let path = path.to_text();
                    original_bytes += path.len();
                    originals.push(path);
                }
                if original_bytes > MAX_PATH_BYTES {
                    break;
                }
            }

            let is_visible =
                self.access
                    .permits(caller, found.link.project, ProjectAction::Read)?;
            let mut share = self.shares.describe_with(caller, found.link, &mut places)?;
            if !is_visible {
                // The copies are in someone else's project, whose names are private.
                share.project.clone_from(&project.id);
                share.path = originals.first().cloned();
                share.is_folder = false;
            }

            path_bytes += share.path.as_ref().map_or(0, String::len);
            described.push(ReachingShare {
                share,
                reach: found.reach,
                originals,
            });
            if path_bytes > MAX_PATH_BYTES {
                break;
            }
        }
        Ok(described)
    }

    /// Returns a page of the links that reach `path`, sorted by ID, without the links to items
    /// inside it. A page with long paths may be shorter than `limit`.
    ///
    /// # Errors
    /// Errors from [`crate::authorize`]; `NotFound` for an unknown project or path; store errors.
    pub fn list_links(
        &self,
        caller: &Caller,
        project: &str,
        path: &DrivePath,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<RecordPage<Share>> {
        let handle = self
            .access
            .open_project(caller, project, ProjectAction::Read)?;
        let node = handle.drive.resolve(path)?.id;

        let mut links = self.links_reaching(handle.number, &[node])?;
        links.retain(|found| {
            let is_inside = matches!(found.reach, Reach::Inside | Reach::Copy)
                && !found.originals.contains(&node);
            !is_inside && after.is_none_or(|after| found.link.id.as_bytes() > &after.0[..])
        });
        let count = links.len();
        links.sort_unstable_by(|a, b| a.link.id.cmp(&b.link.id));
        links.truncate(limit);

        let described = self.describe_links(caller, &handle, links)?;
        let items: Vec<Share> = described.into_iter().map(|found| found.share).collect();
        let next = match items.last() {
            Some(last) if items.len() < count => Some(RecordCursor(last.id.clone().into_bytes())),
            _ => None,
        };
        Ok(RecordPage { items, next })
    }
}

/// Returns true if `node` is one of `nodes`, or is below one of them.
fn is_within_any(catalog: &dyn Catalog, node: NodeId, nodes: &HashSet<NodeId>) -> Result<bool> {
    Ok(!with_folders_above(catalog, node)?.is_disjoint(nodes))
}

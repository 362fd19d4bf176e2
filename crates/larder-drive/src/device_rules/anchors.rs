//! Rewrites the paths in rules when their files and folders have moved.
//!
//! A rule with a plain path has an [`Anchor`], which lists the nodes along that path. Only the
//! present state of those nodes counts, so the result is the same after one rename as after a week
//! offline. See `docs/design/devices.md` for examples.

use larder_core::{
    DrivePath, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing,
};
use larder_device_proto::{Anchor, RuleMove, RulesRecord};
use larder_policy::selective_sync::{Pattern, Placement, Rule};
use larder_store::catalog::is_backup_name;
use larder_store::kv_catalog::saves;
use larder_store::{Catalog, CatalogChange};
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Maximum number of names in a path that a rule follows.
const MAX_DEPTH: usize = 64;
/// Once this many nodes have been read for a device, its remaining rules keep their paths.
const MAX_NODES: usize = 8192;
/// Maximum number of saves through which a rule follows its file in one update.
const MAX_SAVES: usize = 1000;
/// An item that is deleted this soon after a move was only moved aside for its replacement.
const MAX_ASIDE_S: i64 = 3600;

/// The nodes and names on which the paths of a device's rules depend.
#[derive(Default)]
pub(super) struct Dependencies {
    nodes: HashSet<NodeId>,
    names: HashSet<Location>,
}

impl Dependencies {
    /// Returns true if `changes` may have moved a rule, or put another item at its path.
    pub(super) fn are_affected_by(&self, changes: &[CatalogChange]) -> bool {
        changes.iter().any(|change| match change {
            CatalogChange::Linked { parent, name, node }
            | CatalogChange::Unlinked { parent, name, node } => {
                self.nodes.contains(node) || self.names.contains(&(*parent, name.clone()))
            }
            _ => false,
        })
    }
}

/// Rules with the paths that their items have now.
pub(super) struct Followed {
    pub(super) record: RulesRecord,
    /// The previous text of each line that has changed, by its new text.
    pub(super) previous_lines: HashMap<String, String>,
    pub(super) dependencies: Dependencies,
}

/// A line of the rules.
struct Line {
    text: String,
    anchor: Anchor,
    is_exclusion: bool,
    /// `None` for comments and patterns.
    paths: Option<PathChange>,
}

struct PathChange {
    old: DrivePath,
    new: DrivePath,
}

impl Line {
    /// Returns true if this rule has moved to or below the path of `other`.
    fn has_entered(&self, other: &Line) -> bool {
        let (Some(own), Some(other)) = (&self.paths, &other.paths) else {
            return false;
        };
        own.old != own.new && other.new.contains(&own.new) && !other.old.contains(&own.old)
    }
}

/// Updates the paths and anchors of `record` from `catalog`, without contacting a server. `now` is
/// `None` on a device, which does not keep the anchors, and therefore records no moves.
pub(super) fn follow(
    catalog: &dyn Catalog,
    record: &RulesRecord,
    now: Option<Timestamp>,
) -> Result<Followed> {
    let mut locator = Locator {
        catalog,
        nodes: HashMap::new(),
        names: HashMap::new(),
    };
    let mut lines: Vec<Line> = Vec::new();
    let mut previous_lines = HashMap::new();
    for (index, text) in record.text.lines().enumerate() {
        let rule = text.trim().parse::<Rule>();
        let mut line = Line {
            text: text.to_owned(),
            anchor: record.anchors.get(&index).cloned().unwrap_or_default(),
            is_exclusion: rule.is_ok_and(|rule| rule.placement == Placement::Excluded),
            paths: None,
        };
        if locator.nodes.len() < MAX_NODES {
            locator.follow_line(&mut line, now)?;
        }
        if line.text != text {
            previous_lines.insert(line.text.clone(), text.to_owned());
        }

        // The last matching rule wins, so a pinned folder that has moved into an excluded folder
        // needs its rule after the exclusion.
        let mut entered = Vec::new();
        if line.paths.is_some() && !previous_lines.is_empty() {
            let mut passes_exclusion = line.is_exclusion;
            for earlier in lines.iter_mut().rev() {
                if !earlier.has_entered(&line) {
                    passes_exclusion |= earlier.is_exclusion;
                } else if passes_exclusion && !earlier.is_exclusion {
                    earlier.anchor.has_passed_exclusion = true;
                }
            }
            entered.extend(lines.extract_if(.., |earlier| earlier.has_entered(&line)));
        }
        lines.push(line);
        lines.extend(entered);
    }

    let mut record = record.clone();
    if !previous_lines.is_empty() {
        record.text = lines.iter().flat_map(|line| [&*line.text, "\n"]).collect();
    }
    let anchors = lines.into_iter().map(|line| line.anchor).enumerate();
    record.anchors = anchors.filter(|(_, anchor)| !anchor.is_empty()).collect();

    Ok(Followed {
        record,
        previous_lines,
        dependencies: Dependencies {
            nodes: locator.nodes.into_keys().collect(),
            names: locator.names.into_keys().collect(),
        },
    })
}

/// Returns the anchors of the rules that `text`, an edit of `previous`, still contains.
pub(super) fn carry_over(previous: &RulesRecord, text: &str) -> BTreeMap<usize, Anchor> {
    let mut known = HashMap::new();
    for (index, line) in previous.text.lines().enumerate() {
        if let Some(anchor) = previous.anchors.get(&index)
            && let Some((rule, path)) = parse_path_rule(line)
        {
            known.insert((rule.placement, path), anchor);
        }
    }

    let mut anchors = BTreeMap::new();
    for (index, line) in text.lines().enumerate() {
        if let Some((rule, path)) = parse_path_rule(line)
            && let Some(anchor) = known.get(&(rule.placement, path))
        {
            anchors.insert(index, (*anchor).clone());
        }
    }
    anchors
}

/// Returns rules that exclude everything that `record` would exclude if no rule had ever moved.
///
/// Any editor can move a rule by renaming its folder, so uploads have to obey these rules too. For
/// example, renaming `a` to `secret` would otherwise turn `pin a` against `exclude secret`.
pub fn unmoved_rules(record: &RulesRecord) -> String {
    let mut lines = Vec::new();
    for (index, line) in record.text.lines().enumerate() {
        let Some(anchor) = record.anchors.get(&index) else {
            lines.push(line);
            continue;
        };
        let original = anchor.original.as_deref().unwrap_or(line);
        if anchor.has_passed_exclusion {
            lines.insert(0, original);
        } else {
            lines.push(original);
        }
    }
    lines.into_iter().flat_map(|line| [line, "\n"]).collect()
}

/// Returns the rule in `line` and its path, unless the line is a comment or has wildcards.
fn parse_path_rule(line: &str) -> Option<(Rule, DrivePath)> {
    let rule: Rule = line.trim().parse().ok()?;
    let path = rule.pattern.literal_path()?;
    Some((rule, path))
}

/// A path, and the nodes of its leading names.
#[derive(Default)]
struct Route {
    path: DrivePath,
    nodes: Vec<NodeId>,
}

/// Finds nodes in a catalog, and remembers what it has read.
struct Locator<'a> {
    catalog: &'a dyn Catalog,
    nodes: HashMap<NodeId, Option<Node>>,
    names: HashMap<Location, Option<NodeId>>,
}

impl Locator<'_> {
    /// Updates the text and the anchor of `line`, if it is a rule with a plain path.
    fn follow_line(&mut self, line: &mut Line, now: Option<Timestamp>) -> Result<()> {
        let Some((rule, old)) = parse_path_rule(&line.text) else {
            return Ok(());
        };
        let anchor = &mut line.anchor;
        let mut route = self.follow_path(&old, &anchor.nodes)?;

        // For example, `mv a a.old; mv new a; rm -r a.old` leaves the rule at `a`.
        if let (Some(now), Some(last_move)) = (now, &anchor.last_move)
            && now.secs() - last_move.at_s < MAX_ASIDE_S
            && let Some((_, previous)) = parse_path_rule(&last_move.from)
            && self.has_deleted_node(&route)?
            && self.find(&previous)?.is_some()
        {
            route = self.follow_path(&previous, &[])?;
        }

        if route.path != old {
            // The new path may be too long for a rule.
            let Ok(pattern) = Pattern::from_path(&route.path) else {
                return Ok(());
            };
            let from = rule.to_string();
            let original = anchor.original.get_or_insert_with(|| from.clone());
            if parse_path_rule(original).is_some_and(|(_, path)| path == route.path) {
                anchor.original = None;
            }
            anchor.last_move = now.map(|now| RuleMove {
                from,
                at_s: now.secs(),
            });
            line.text = Rule { pattern, ..rule }.to_string();
        }

        anchor.nodes = route.nodes;
        let new = route.path;
        line.paths = Some(PathChange { old, new });
        Ok(())
    }

    /// Returns what has become of `path`, whose leading names once belonged to `anchors`.
    fn follow_path(&mut self, path: &DrivePath, anchors: &[NodeId]) -> Result<Route> {
        let names = path.names();
        if names.len() > MAX_DEPTH {
            return Ok(Route {
                path: path.clone(),
                nodes: Vec::new(),
            });
        }

        let mut route = Route::default();
        // The node at `route.path`, if there is one.
        let mut current = Some(NodeId::ROOT);
        for (index, name) in names.iter().enumerate() {
            let anchor = anchors.get(index).copied();
            let occupant = match current {
                Some(folder) => self.lookup(folder, name)?,
                None => None,
            };

            if let Some(id) = anchor
                && occupant != anchor
                && let Some(moved) = self.destination(id, name, occupant.is_some())?
            {
                current = moved.nodes.last().copied();
                route = moved;
                continue;
            }

            current = occupant;
            route.path = route.path.join(name.clone());
            match occupant {
                // Losing one of several names is not a move.
                Some(id) if self.node(id)?.is_some_and(has_hard_links) => {}
                Some(id) => route.nodes.push(id),
                // The node may be restored, even to another place.
                None => route.nodes.extend(anchor),
            }
        }
        Ok(route)
    }

    /// Returns where a rule goes whose node `id` has left `old_name`, or `None` if the rule stays.
    /// `is_replaced` says whether another node has that name now.
    fn destination(
        &mut self,
        id: NodeId,
        old_name: &Name,
        is_replaced: bool,
    ) -> Result<Option<Route>> {
        let id = if is_replaced {
            id
        } else {
            self.newest_version(id)?
        };
        let Some(node) = self.node(id)?.cloned() else {
            return Ok(None);
        };
        let Some(name) = &node.name else {
            return Ok(None);
        };
        let is_save = !node.is_folder() && (is_replaced || is_backup_name(name, old_name));
        if is_save || (node.nlink == 0 && is_replaced) {
            return Ok(None);
        }

        // If the node was deleted after its move, the rule applies to the next item in that place.
        match self.lookup(node.parent, name)? {
            Some(successor) => self.locate(successor),
            None => Ok(None),
        }
    }

    /// Returns the file that has replaced `id` in a series of saves, or else `id` itself.
    fn newest_version(&self, mut id: NodeId) -> Result<NodeId> {
        for _ in 0..MAX_SAVES {
            let Some(Node {
                parent,
                name: Some(name),
                ..
            }) = existing(self.catalog.node(id))?
            else {
                break;
            };

            // A mirror may hear that a file has lost its name before it hears of the new name. What
            // looked like a save was then a move, so only a save of the file's last name counts.
            let last = (parent, name);
            let save = saves::of(self.catalog, id)?.into_iter().find(|save| {
                save.location == last
                    || save.removed_backup.as_ref() == Some(&last)
                    || is_backup_name(&last.1, &save.location.1)
            });
            let Some(save) = save else { break };
            id = save.successor;
        }
        Ok(id)
    }

    /// Returns the route to a node, unless the node is deleted or nested too deeply.
    fn locate(&mut self, mut id: NodeId) -> Result<Option<Route>> {
        let mut names = Vec::new();
        let mut nodes = Vec::new();
        while id != NodeId::ROOT {
            let Some(node) = self.node(id)? else {
                return Ok(None);
            };
            let Some(name) = node.name.clone() else {
                return Ok(None);
            };
            if node.nlink == 0 || has_hard_links(node) || names.len() == MAX_DEPTH {
                return Ok(None);
            }
            names.push(name);
            nodes.push(id);
            id = node.parent;
        }

        names.reverse();
        nodes.reverse();
        let path = names.into();
        Ok(Some(Route { path, nodes }))
    }

    fn has_deleted_node(&mut self, route: &Route) -> Result<bool> {
        for id in &route.nodes {
            if self.node(*id)?.is_none_or(|node| node.nlink == 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn find(&mut self, path: &DrivePath) -> Result<Option<NodeId>> {
        let mut id = NodeId::ROOT;
        for name in path.names() {
            match self.lookup(id, name)? {
                Some(child) => id = child,
                None => return Ok(None),
            }
        }
        Ok(Some(id))
    }

    fn node(&mut self, id: NodeId) -> Result<Option<&Node>> {
        let node = match self.nodes.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(existing(self.catalog.node(id))?),
        };
        Ok(node.as_ref())
    }

    fn lookup(&mut self, folder: NodeId, name: &Name) -> Result<Option<NodeId>> {
        let location = (folder, name.clone());
        if let Some(known) = self.names.get(&location) {
            return Ok(*known);
        }

        // A deleted folder gets its names back without a change to any of them.
        self.node(folder)?;
        let found = match self.catalog.lookup_local(folder, name) {
            Err(error) if error.kind() == ErrorKind::NotADirectory => None,
            found => existing(found)?.map(|node| node.id),
        };
        self.names.insert(location, found);
        Ok(found)
    }
}

fn has_hard_links(node: &Node) -> bool {
    !node.is_folder() && node.nlink > 1
}

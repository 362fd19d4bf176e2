//! A model test of the history. Two users make random changes to a few overlapping paths, and
//! restore and undo in between. Three properties must hold:
//!
//! 1. No later operation changes the view of an earlier time, whether it is listed or opened as a
//!    drive.
//! 2. After a restore to a time, every path of that time has its content, or is reported.
//! 3. An undo keeps the other user's work, and is exact if nobody else has changed anything since.

use super::view::check_view;
use super::{Fixture, path};
use larder_core::{NodeId, Timestamp};
use larder_drive::{ChangeFilter, Destination, RestorePoint, UndoReport};
use larder_store::catalog::{Replace, Unlink};
use larder_store::{Durability, Op};

use larder_testkit::{Random, rounds, seed};
use std::collections::{BTreeMap, BTreeSet};

const USERS: [&str; 2] = ["ann", "ben"];
const NAMES: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 30;

/// Every path with its content; `None` for folders.
type Snapshot = BTreeMap<String, Option<String>>;

struct Step {
    user: &'static str,
    description: String,
    /// A time after the step and before the next one.
    time: Timestamp,
    tree: Snapshot,
    /// The node of every path.
    nodes: BTreeMap<String, NodeId>,
}

struct Model {
    f: Fixture,
    random: Random,
    seed: u64,
    steps: Vec<Step>,
}

impl Drop for Model {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("history {}:", self.seed);
            for (number, step) in self.steps.iter().enumerate() {
                eprintln!("{number:>3} {}: {}", step.user, step.description);
            }
        }
    }
}

impl Model {
    fn run(seed: u64) {
        let mut model = Self {
            f: Fixture::new(),
            random: Random::new(seed),
            seed,
            steps: Vec::new(),
        };
        model.record("ann", "start".to_owned());
        let mut user = USERS[0];
        let mut open_view = None;
        while model.steps.len() < STEPS {
            if model.random.one_in(4) {
                user = *model.random.choose(&USERS);
            }
            model.f.as_user(user, "laptop");
            model.f.advance_secs(1);
            if open_view.is_none() && model.steps.len() > STEPS / 3 {
                // This view stays open, so that it has to follow the later changes.
                let step = &model.steps[STEPS / 3];
                let view = model.f.drive.at(step.time).expect("the view opens");
                check_view(&view, &step.tree, &step.nodes);
                open_view = Some(view);
            }
            match model.random.below(16) {
                0 => model.restore(user),
                1 | 2 => model.undo(),
                _ => {
                    if let Some(description) = model.change() {
                        model.record(user, description);
                    }
                }
            }
        }
        model.f.advance_secs(1);
        // Go backward, so that the later views rely on what the open view has learned from the
        // change feed.
        for (number, step) in model.steps.iter().enumerate().rev() {
            assert_eq!(
                model.f.tree_at(step.time),
                step.tree,
                "the view after step {number} has changed"
            );
            if number % 5 == 0 {
                check_view(
                    &model.f.drive.at(step.time).expect("the view opens"),
                    &step.tree,
                    &step.nodes,
                );
            }
        }
    }

    fn record(&mut self, user: &'static str, description: String) {
        self.f.advance_secs(1);
        let tree = self.f.tree();
        let nodes = tree.keys().map(|at| (at.clone(), self.f.id(at))).collect();
        self.steps.push(Step {
            user,
            description,
            time: self.f.drive.now(),
            tree,
            nodes,
        });
    }

    fn tree(&self) -> &Snapshot {
        &self.steps[self.steps.len() - 1].tree
    }

    /// Returns a path in an existing folder.
    fn any_path(&mut self) -> String {
        let mut folders = vec![String::new()];
        folders.extend(
            self.tree()
                .iter()
                .filter(|(_, content)| content.is_none())
                .map(|(at, _)| at.clone()),
        );
        format!(
            "{}/{}",
            self.random.choose(&folders),
            self.random.choose(&NAMES)
        )
    }

    /// Attempts a random change. Returns its description, or `None` if a file system would reject
    /// it.
    fn change(&mut self) -> Option<String> {
        let (from, to) = (self.any_path(), self.any_path());
        let (source, target) = (self.f.location(&from), self.f.location(&to));
        let is_file = matches!(self.tree().get(&from), Some(Some(_)));
        let exists = self.tree().contains_key(&from);
        let (drive, actor) = (&self.f.drive, &self.f.actor);
        let commit = |op| {
            drive
                .commit(actor, Vec::new(), vec![op], Durability::Process)
                .ok()
        };
        match self.random.below(13) {
            0..3 if is_file || !exists => {
                let content = if self.random.one_in(8) {
                    String::new()
                } else {
                    self.steps.len().to_string()
                };
                self.f.put(&from, &content);
                Some(format!("put {from} {content:?}"))
            }
            3..6 if !exists => {
                self.f.mkdir(&from);
                Some(format!("mkdir {from}"))
            }
            6 if exists => {
                self.f.rm(&from);
                Some(format!("rm -r {from}"))
            }
            7 if exists => {
                self.f.unlink(&from, Unlink::Tree);
                Some(format!("delete {from}"))
            }
            8..11 if !from.starts_with(&format!("{to}/")) => {
                let destination = Destination {
                    replace: Replace::Tree,
                    ..target.into()
                };
                drive.rename(actor, source, destination).ok()?;
                Some(format!("mv {from} {to}"))
            }
            11 => commit(Op::Exchange {
                a: source,
                b: target,
            })
            .map(|_| format!("swap {from} {to}")),
            12 if is_file => {
                commit(Op::Link {
                    node: self.f.id(&from),
                    parent: target.0,
                    name: target.1,
                })?;
                Some(format!("ln {from} {to}"))
            }
            _ => None,
        }
    }

    /// Restores a random path to a random time, in place or as a copy, and checks property 2.
    fn restore(&mut self, user: &'static str) {
        let number = self.random.below(self.steps.len() as u64) as usize;
        let (time, then) = (self.steps[number].time, self.steps[number].tree.clone());
        let before = self.tree().clone();
        let mut paths = vec![String::new()];
        paths.extend(then.keys().cloned());
        let from = self.random.choose(&paths).clone();
        let other_path = self.any_path();
        let to = (!from.is_empty() && self.random.one_in(3)).then_some(other_path);
        let root = to.as_ref().unwrap_or(&from);
        let restored = match self.f.restore(&from, RestorePoint::At(time), to.as_deref()) {
            Ok(restored) => restored,
            Err(error) => {
                let parent = &root[..root.rfind('/').expect("the root can always be restored")];
                let is_taken = before
                    .get(root)
                    .is_some_and(|now| to.is_some() || now.is_none() != then[&from].is_none());
                assert!(
                    is_taken || !(parent.is_empty() || before.get(parent) == Some(&None)),
                    "{from}: {error}"
                );
                return assert_eq!(self.f.tree(), before);
            }
        };
        self.record(
            user,
            format!("restore {from:?} as of step {number} to {to:?}"),
        );

        let mut expected = before.clone();
        let mut problems = Vec::new();
        for (at, content) in then.iter().filter(|(at, _)| is_within(at, &from)) {
            let at = format!("{root}{}", &at[from.len()..]);
            if content.is_some() && before.get(&at) == Some(&None) {
                problems.push(at);
            } else {
                expected.insert(at, content.clone());
            }
        }
        if to.is_none() && then.get(&from).is_some_and(Option::is_some) {
            // Restoring a single file writes into it, as an editor would, which its hard links show
            // too.
            let nodes = &self.steps[self.steps.len() - 1].nodes;
            for (at, _) in nodes
                .iter()
                .filter(|(_, id)| **id == self.steps[number].nodes[&from])
            {
                if nodes[at] == nodes[&from] {
                    expected.insert(at.clone(), then[&from].clone());
                }
            }
        }
        assert_eq!(self.tree(), &expected);
        let mut reported: Vec<String> = restored
            .problems
            .listed
            .iter()
            .map(|problem| problem.path.to_string())
            .collect();
        reported.sort();
        assert_eq!(reported, problems);
    }

    /// Undoes one user's changes since a random time, checks property 3, and sometimes reverts the
    /// undo.
    fn undo(&mut self) {
        let last = self.steps.len() - 1;
        let first = last.saturating_sub(self.random.below(12) as usize);
        let user = *self.random.choose(&USERS);
        let since = Some(self.steps[first].time);
        let filter = ChangeFilter {
            user: Some(user.to_owned()),
            since,
            ..ChangeFilter::default()
        };
        self.f.as_user("admin", "server");
        let history = self.f.drive.history();
        let preview = history
            .preview_undo(&self.f.actor, &filter)
            .expect("the history is readable");
        let result = history.undo(&self.f.actor, &filter);
        self.record("admin", format!("undo {user} after step {first}"));
        let report = result.expect("the undo is committed");
        assert_eq!(preview, report);
        assert_eq!(
            report.changes.is_empty(),
            self.steps[last].nodes == self.steps[last + 1].nodes
                && &self.steps[last].tree == self.tree(),
            "{report:?}"
        );

        if self.steps[first + 1..=last]
            .iter()
            .all(|step| step.user == user)
        {
            assert_eq!(self.tree(), &self.steps[first].tree, "{report:?}");
            assert_eq!(self.steps[last + 1].nodes, self.steps[first].nodes);
            assert_eq!(report.problems.count, 0, "{report:?}");
        }
        self.check_others_work(user, first, last, &report);
        if !report.changes.is_empty() && self.random.one_in(2) {
            self.f.advance_secs(1);
            let result = self.f.drive.history().revert_last_undo(&self.f.actor);
            self.record("admin", "revert the undo".to_owned());
            assert_eq!(result.expect("the undo is reverted").problems.listed, []);
            assert_eq!(self.tree(), &self.steps[last].tree);
        }
    }

    /// Checks the undo after step `last`. A node that `user` has not changed since step `first`
    /// keeps its names and content. A file that others have written in that time keeps the content
    /// that they wrote last.
    fn check_others_work(&self, user: &str, first: usize, last: usize, report: &UndoReport) {
        let (before, after) = (&self.steps[last], &self.steps[last + 1]);
        for id in before.nodes.values() {
            let mut is_changed_by_user = false;
            let mut others_last_step = None;
            for pair in self.steps[first..=last].windows(2) {
                if pair[0].state_of(*id) == pair[1].state_of(*id) {
                    continue;
                }
                if pair[1].user == user {
                    is_changed_by_user = true;
                } else {
                    others_last_step = pair[1].description.starts_with("put").then_some(&pair[1]);
                }
            }
            if let Some(step) = others_last_step {
                assert_eq!(
                    after.state_of(*id).1,
                    step.state_of(*id).1,
                    "node {id}: {report:?}"
                );
            }
            let is_new = !self.steps[first].nodes.values().any(|old| old == id);
            if !is_changed_by_user && !is_new {
                assert_eq!(
                    after.state_of(*id),
                    before.state_of(*id),
                    "node {id}: {report:?}"
                );
            }
        }
    }
}

impl Step {
    /// Returns the names of a node, each with its folder, and the node's content.
    fn state_of(&self, id: NodeId) -> (BTreeSet<(NodeId, &str)>, Option<&Option<String>>) {
        let mut names = BTreeSet::new();
        let mut content = None;
        for (at, _) in self.nodes.iter().filter(|(_, node)| **node == id) {
            let (folder, name) = at.rsplit_once('/').expect("paths are absolute");
            names.insert((
                self.nodes.get(folder).copied().unwrap_or(NodeId::ROOT),
                name,
            ));
            content = self.tree.get(at);
        }
        (names, content)
    }
}

fn is_within(at: &str, folder: &str) -> bool {
    path(folder).contains(&path(at)) || folder.is_empty()
}

#[test]
fn histories_that_once_failed_pass() {
    // A folder has to move out of a deleted folder that cannot be restored.
    Model::run(4_294_967_973);
    // A hard link was made in a folder that someone else has deleted since.
    Model::run(8_589_934_684);
    // An undo takes a file out of a deleted folder, and is then reverted.
    Model::run(8_589_935_413);
    // A new folder with someone else's file is moved into an even newer folder.
    Model::run(8_589_941_050);
    // An overwritten file is removed, and its only other name is in a deleted folder.
    Model::run(8_589_943_519);
}

#[test]
fn the_past_is_exact_and_restores_and_undos_are_complete() {
    let first = seed() << 32;
    for history in 0..rounds(40) {
        Model::run(first + history);
    }
}

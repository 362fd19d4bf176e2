//! The projects that a caller can see, and the names under which requests find them. It checks no permission:
//! `access` does that for each project that is found here. Results are cached until access rights change.
//!
//! A new project may take the name of a deleted one. The deleted one then has a number behind its name, also
//! after a restore, as long as the other one is there.
//!
//! See `docs/decisions/0176-members-name-projects-themselves.md`.

use super::Access;
use crate::access::{HOME, ResolvedProject};
use crate::callers::Caller;
use crate::passwords::are_random_letters;
use crate::records::{Member, Project, RecordPage, Versioned, unknown_project};
use larder_core::{Error, Name, ProjectNumber, Result, Role, stop};
use larder_store::catalog::RecordCursor;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use unicode_normalization::UnicodeNormalization;

/// The most projects that have one user as a member. Deleted ones count if the user pays for them, so that no
/// one can use up the [projects of the server](crate::projects) alone.
const PROJECTS_OF_USER_MAX: usize = 1000;
/// Random characters in the id of a project, of 5 bits each. A `p` is before them.
pub(crate) const ID_LETTERS: usize = 15;

/// A project as one of its members sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleProject {
    /// Its number.
    pub number: ProjectNumber,
    /// Its id in URLs.
    pub id: String,
    /// The name under which the member sees it. No other project has this name for the member.
    pub name: Name,
    /// The role of the member.
    pub role: Role,
    /// True if its files count against the quota of the member.
    pub is_payer: bool,
}

/// The projects that have a user as a member, by name.
#[derive(Clone, Default)]
pub(crate) struct OwnProjects {
    /// Those in use.
    pub(crate) active: Arc<[VisibleProject]>,
    /// Deleted ones that can be restored.
    pub(crate) deleted: Arc<[VisibleProject]>,
}

impl OwnProjects {
    pub(crate) fn all(&self) -> impl Iterator<Item = (&VisibleProject, bool)> {
        let active = self.active.iter().map(|project| (project, false));
        active.chain(self.deleted.iter().map(|project| (project, true)))
    }
}

impl Access {
    /// Returns the projects that the caller's user is a member of, by name, as far as the credentials open
    /// them. Reads records only on a miss in the access cache.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn visible_projects(&self, caller: &Caller) -> Result<Arc<[VisibleProject]>> {
        let active = self.own_projects(&caller.user)?.active;
        Ok(match caller.only {
            None => active,
            Some(only) => active.iter().filter(|project| project.number == only).cloned().collect(),
        })
    }

    /// Reads a list that goes through all projects of a caller, one after the other. `read` returns a page of
    /// a project, as [`RecordPage`] describes it.
    ///
    /// # Errors
    /// `Invalid` for a cursor of another list; errors of `read` and of the catalog.
    pub fn in_projects<T>(
        &self,
        by: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
        read: impl Fn(&VisibleProject, Option<&RecordCursor>, usize) -> Result<RecordPage<T>>,
    ) -> Result<RecordPage<(VisibleProject, T)>> {
        let mut projects = self.visible_projects(by)?.to_vec();
        projects.sort_by_key(|project| project.number);
        let (first, mut place) = match after.map(|cursor| cursor.0.split_first_chunk()) {
            None => (ProjectNumber(0), None),
            Some(Some((number, rest))) => {
                let place = (!rest.is_empty()).then(|| RecordCursor(rest.to_vec()));
                (ProjectNumber(u32::from_be_bytes(*number)), place)
            }
            Some(None) => return Err(Error::invalid("cursor: expected one of the same list")),
        };
        let mut items = Vec::new();
        for project in projects.into_iter().filter(|project| project.number >= first) {
            let mut place = place.take().filter(|_| project.number == first);
            loop {
                stop::check()?;
                if items.len() >= limit {
                    let inner = place.map_or_else(Vec::new, |place| place.0);
                    let next = [&project.number.0.to_be_bytes()[..], &inner].concat();
                    return Ok(RecordPage { items, next: Some(RecordCursor(next)) });
                }
                let page = read(&project, place.as_ref(), limit - items.len())?;
                items.extend(page.items.into_iter().map(|item| (project.clone(), item)));
                place = page.next;
                if place.is_none() {
                    break;
                }
            }
        }
        Ok(RecordPage { items, next: None })
    }

    /// Returns the role of `user` in `project`, or `None` for a user who is not a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn role_in(&self, project: ProjectNumber, user: &str) -> Result<Option<Role>> {
        let own = self.own_projects(user)?;
        Ok(own.all().find(|(seen, _)| seen.number == project).map(|(seen, _)| seen.role))
    }

    /// Returns a project as its member `user` sees it, or `None` for a user who is not a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn own_project(&self, number: ProjectNumber, user: &str) -> Result<Option<VisibleProject>> {
        let own = self.own_projects(user)?;
        Ok(own.all().find(|(seen, _)| seen.number == number).map(|(seen, _)| seen.clone()))
    }

    /// Finds a project in use by its id, or by the name under which the caller sees it. Checks no permission.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn locate(&self, caller: &Caller, project: &str) -> Result<ResolvedProject> {
        let found = self.locate_any(caller, project)?;
        if found.is_deleted { Err(unknown_project()) } else { Ok(found) }
    }

    /// Does the same, and also finds a deleted project that can be restored.
    pub(crate) fn locate_any(&self, caller: &Caller, project: &str) -> Result<ResolvedProject> {
        let own = self.own_projects(&caller.user)?;
        // No project is seen under a name that is the id of another one.
        let is_named =
            |seen: &VisibleProject| seen.id == project || seen.name.as_bytes() == project.as_bytes();
        if let Some((seen, is_deleted)) = own.all().find(|(seen, _)| is_named(seen)) {
            let VisibleProject { number, id, name, role, is_payer } = seen.clone();
            return Ok(ResolvedProject { number, id, name, role: Some(role), is_payer, is_deleted });
        }
        // Only admins can find projects of which they are not members.
        let found = if caller.is_admin() { self.project_with(project)? } else { None };
        let Project { number, id, name, purge_at, is_purged, .. } = found.ok_or_else(unknown_project)?.record;
        if is_purged {
            return Err(unknown_project());
        }
        let is_deleted = purge_at.is_some();
        Ok(ResolvedProject { number, id, name: Name::new(name)?, role: None, is_payer: false, is_deleted })
    }

    /// Returns the projects of `user`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn own_projects(&self, user: &str) -> Result<OwnProjects> {
        let version = self.records.access_version();
        let found = self.own_projects.find(user, version, |user| self.read_own_projects(user))?;
        Ok(found.unwrap_or_default())
    }

    fn read_own_projects(&self, user: &str) -> Result<Option<OwnProjects>> {
        let mut own = Vec::new();
        for Versioned { record: member, .. } in self.records.memberships(user)? {
            let found: Option<Versioned<Project>> = self.records.find(&Project::key_of(member.project))?;
            own.extend(found.filter(|kept| !kept.record.is_purged).map(|kept| (member, kept.record)));
        }
        if own.is_empty() {
            return Ok(None);
        }
        // Of projects with the same name, the newest one in use keeps it.
        own.sort_by_key(|(member, project)| {
            (project.purge_at.is_some(), Reverse((member.joined, project.number.0)))
        });
        let mut taken = HashSet::new();
        let (mut named, others): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|(member, _)| taken.insert(folded(&member.label)));
        for (member, project) in others {
            let label = free_name(&member.label, &taken);
            taken.insert(folded(&label));
            named.push((Member { label, ..member }, project));
        }
        let mut active = Vec::new();
        let mut deleted = Vec::new();
        for (member, project) in named {
            let list = if project.purge_at.is_some() { &mut deleted } else { &mut active };
            list.push(VisibleProject {
                number: project.number,
                id: project.id,
                name: Name::new(member.label)?,
                role: member.role,
                is_payer: project.payer.as_deref() == Some(user),
            });
        }
        active.sort_by(|a, b| a.name.cmp(&b.name));
        deleted.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Some(OwnProjects { active: active.into(), deleted: deleted.into() }))
    }

    /// Returns the name of a project, under which `user` will see it, too.
    ///
    /// # Errors
    /// `Exists` if the user sees another project under this name; `Denied` beyond the limit; errors of the
    /// catalog.
    pub(crate) fn own_label(&self, user: &str, project: &Project) -> Result<String> {
        let label = self.free_label(user, project)?;
        if label == project.name {
            return Ok(label);
        }
        Err(Error::exists(format!("the name {} is taken", project.name)))
    }

    /// Returns the name under which `user` will see a project: its own, with a number if the user sees
    /// another project in use under it. Names are compared without case and in Unicode normalisation form C,
    /// because Windows and macOS clients list the projects in one folder.
    ///
    /// # Errors
    /// `Denied` beyond the limit; errors of the catalog.
    pub(crate) fn free_label(&self, user: &str, project: &Project) -> Result<String> {
        let Project { number, name, .. } = project;
        if *number == ProjectNumber::HOME {
            return Ok(HOME.to_owned());
        }
        // Not from the cache: the commit that depends on it expects the account, and so misses no other one.
        let own = self.read_own_projects(user)?.unwrap_or_default();
        let others = || own.active.iter().filter(|seen| seen.number != *number);
        let paid = own.deleted.iter().filter(|deleted| deleted.is_payer);
        if others().count() + paid.count() >= PROJECTS_OF_USER_MAX {
            let what = format!("{user} is a member of {PROJECTS_OF_USER_MAX} projects: remove one first");
            return Err(Error::denied(what));
        }
        let mut taken: HashSet<String> = others().map(|seen| folded(&seen.name.to_string())).collect();
        // An id always leads to its project, also for a user who is not a member yet. This must not depend on
        // whether there is such a project, or names would reveal it.
        let own = folded(name);
        if own == HOME || may_be_id(name) {
            taken.insert(own);
        }
        Ok(free_name(name, &taken))
    }

    /// Returns the project with this id in any state.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    fn project_with(&self, id: &str) -> Result<Option<Versioned<Project>>> {
        self.records.find_in(Some(Project::BY_ID), id.as_bytes())
    }
}

/// Returns a key that is equal for names that collide on Windows or macOS.
fn folded(name: &str) -> String {
    name.to_lowercase().nfc().collect()
}

/// Returns `name`, with a number behind it if it is taken. The names in `taken` are [`folded`].
fn free_name(name: &str, taken: &HashSet<String>) -> String {
    let numbered = (2..=taken.len() + 2).map(|number| format!("{name} {number}"));
    let free = [name.to_owned()].into_iter().chain(numbered).find(|label| !taken.contains(&folded(label)));
    free.expect("there is one candidate more than names")
}

/// Returns true if `text` has the form of the id of a project, whether or not a project has this id.
fn may_be_id(text: &str) -> bool {
    text.strip_prefix('p').is_some_and(|letters| are_random_letters(letters, ID_LETTERS))
}

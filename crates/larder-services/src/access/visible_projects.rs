//! Lists the projects that a caller can see, and resolves project names. Permissions are checked
//! separately, by `access`. Results are cached until access rights change.
//!
//! A new project may reuse the name of a deleted one. The deleted project then gets a numeric
//! suffix, which it keeps after a restore for as long as the other project exists.
//!
//! Each member has their own name for a project, its *label*. If names were unique per server,
//! choosing one would reveal whether someone else already uses it. Labels are the top-level
//! names of a user's drive, which programs trust, so only that user may choose one freely. See
//! [`label_with_origin`].

use super::Access;
use super::phone_folders::{PROJECT_SUFFIX, is_phone_folder};
use crate::access::{HOME, ResolvedProject};
use crate::callers::{Caller, ProjectNaming};
use crate::passwords::matches_alphabet;
use crate::records::{
    PRIVATE_LABEL, ProjectRecord, RecordPage, Versioned, private_project_name, unknown_project,
};
use larder_core::{
    Error, ErrorCode, ErrorParams, Name, NodeId, ProjectNumber, Result, Role, existing, stop,
};
use larder_store::catalog::RecordCursor;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use unicode_normalization::UnicodeNormalization;

/// The maximum number of projects per user. Deleted projects count if the user pays for them, so
/// that a single user cannot exhaust the [server's project limit](crate::projects).
const MAX_PROJECTS_PER_USER: usize = 1000;
/// The origin in the label of a project that comes from no particular user.
const SERVER_ORIGIN: &str = "server";
/// The number of random characters (5 bits each) in a project ID, after the `p` prefix.
pub(crate) const PROJECT_ID_CHARS: usize = 15;

/// A project as one of its members sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleProject {
    /// The project number.
    pub number: ProjectNumber,
    /// The project ID used in URLs.
    pub id: String,
    /// The name as the member sees it, which is unique among the member's projects.
    pub name: Name,
    /// The role of the member.
    pub role: Role,
    /// True if the project's files count against the member's quota.
    pub is_payer: bool,
    /// True if the project shows a folder in place, so that no member can change its files.
    pub is_in_place: bool,
}

/// The projects that a user is a member of, sorted by name.
#[derive(Clone, Default)]
pub(crate) struct OwnProjects {
    /// Projects that have not been deleted.
    pub(crate) active: Arc<[VisibleProject]>,
    /// The same projects under the names that Nextcloud clients see.
    active_for_nextcloud: Arc<[VisibleProject]>,
    /// Deleted projects that can still be restored.
    pub(crate) deleted: Arc<[VisibleProject]>,
}

impl OwnProjects {
    /// Returns every project, each with a flag that is true if the project is deleted.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&VisibleProject, bool)> {
        let active = self.active.iter().map(|project| (project, false));
        active.chain(self.deleted.iter().map(|project| (project, true)))
    }
}

impl Access {
    /// Returns the user's projects that the caller's credentials give access to, sorted by name.
    /// Only reads records on an access cache miss.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn visible_projects(&self, caller: &Caller) -> Result<Arc<[VisibleProject]>> {
        let active = self.projects_as_named_for(caller)?.active;
        Ok(match caller.only_project {
            None => active,
            Some(only) => active
                .iter()
                .filter(|project| project.number == only)
                .cloned()
                .collect(),
        })
    }

    /// Returns the caller's name for a project, or `None` if the caller cannot see the project.
    pub fn visible_name(&self, caller: &Caller, number: ProjectNumber) -> Result<Option<Name>> {
        let projects = self.visible_projects(caller)?;
        let project = projects.iter().find(|project| project.number == number);
        Ok(project.map(|project| project.name.clone()))
    }

    /// Returns a page of a listing that goes through all of the caller's projects, one after
    /// another. `read` returns one [`RecordPage`] from a single project.
    ///
    /// # Errors
    /// `Invalid` for a cursor from a different listing; errors from `read` and the catalog.
    pub fn list_across_projects<T>(
        &self,
        caller: &Caller,
        after: Option<&RecordCursor>,
        limit: usize,
        read: impl Fn(&VisibleProject, Option<&RecordCursor>, usize) -> Result<RecordPage<T>>,
    ) -> Result<RecordPage<(VisibleProject, T)>> {
        let mut projects = self.visible_projects(caller)?.to_vec();
        projects.sort_by_key(|project| project.number);

        // A cursor is a project number, followed by the cursor within that project, if any.
        let mut first_project = ProjectNumber(0);
        let mut first_cursor = None;
        if let Some(after) = after {
            let Some((number, rest)) = after.0.split_first_chunk() else {
                return Err(Error::invalid(
                    "cursor: expected a cursor from the same list",
                ));
            };
            first_project = ProjectNumber(u32::from_be_bytes(*number));
            if !rest.is_empty() {
                first_cursor = Some(RecordCursor(rest.to_vec()));
            }
        }
        projects.retain(|project| project.number >= first_project);

        let mut items = Vec::new();
        for project in projects {
            let mut inner_cursor = if project.number == first_project {
                first_cursor.take()
            } else {
                None
            };
            loop {
                stop::check()?;
                if items.len() >= limit {
                    let mut next = project.number.0.to_be_bytes().to_vec();
                    if let Some(inner_cursor) = inner_cursor {
                        next.extend(inner_cursor.0);
                    }
                    return Ok(RecordPage {
                        items,
                        next: Some(RecordCursor(next)),
                    });
                }

                let page = read(&project, inner_cursor.as_ref(), limit - items.len())?;
                items.extend(page.items.into_iter().map(|item| (project.clone(), item)));
                inner_cursor = page.next;
                if inner_cursor.is_none() {
                    break;
                }
            }
        }
        Ok(RecordPage { items, next: None })
    }

    /// Returns the role of `user` in `project`, or `None` for a user who is not a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn role_in(&self, project: ProjectNumber, user: &str) -> Result<Option<Role>> {
        let own = self.own_projects(user)?;
        Ok(own
            .all()
            .find(|(visible, _)| visible.number == project)
            .map(|(visible, _)| visible.role))
    }

    /// Returns a project as its member `user` sees it, or `None` for a user who is not a member.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn own_project(
        &self,
        number: ProjectNumber,
        user: &str,
    ) -> Result<Option<VisibleProject>> {
        let own = self.own_projects(user)?;
        Ok(own
            .all()
            .find(|(visible, _)| visible.number == number)
            .map(|(visible, _)| visible.clone()))
    }

    /// Finds an active project by its ID, or by the name under which the caller sees it. Checks no
    /// permission.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn resolve(&self, caller: &Caller, project: &str) -> Result<ResolvedProject> {
        let found = self.resolve_including_deleted(caller, project)?;
        if found.is_deleted {
            Err(unknown_project())
        } else {
            Ok(found)
        }
    }

    /// Like `resolve`, but also finds deleted projects that can still be restored.
    pub(crate) fn resolve_including_deleted(
        &self,
        caller: &Caller,
        project: &str,
    ) -> Result<ResolvedProject> {
        let own = self.projects_as_named_for(caller)?;
        // This is unambiguous, because a visible name never equals another project's ID.
        let is_named = |visible: &VisibleProject| {
            visible.id == project || visible.name.as_bytes() == project.as_bytes()
        };
        if let Some((visible, is_deleted)) = own.all().find(|(visible, _)| is_named(visible)) {
            let VisibleProject {
                number,
                id,
                name,
                role,
                is_payer,
                is_in_place,
            } = visible.clone();
            return Ok(ResolvedProject {
                number,
                id,
                name,
                role: Some(role),
                is_payer,
                is_deleted,
                is_in_place,
            });
        }

        // Only admins can find projects of which they are not members.
        let found = if caller.is_admin() {
            self.project_by_id(project)?
        } else {
            None
        };
        let record = found
            .filter(|stored| !stored.record.is_hidden())
            .ok_or_else(unknown_project)?
            .record;

        let is_deleted = record.is_deleted();
        Ok(ResolvedProject {
            number: record.number,
            id: record.id,
            name: Name::new(record.name)?,
            role: None,
            is_payer: false,
            is_deleted,
            is_in_place: record.shown_folder.is_some(),
        })
    }

    /// Returns the projects of the caller's user, under the names that the caller's client sees.
    fn projects_as_named_for(&self, caller: &Caller) -> Result<OwnProjects> {
        let mut own = self.own_projects(&caller.user)?;
        if caller.naming == ProjectNaming::Nextcloud {
            own.active = own.active_for_nextcloud.clone();
        }
        Ok(own)
    }

    /// Returns the projects of `user`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub(crate) fn own_projects(&self, user: &str) -> Result<OwnProjects> {
        let version = self.records.projects_version();
        let found = self
            .own_projects
            .get_or_read(user, version, |user| self.read_own_projects(user))?;
        Ok(found.unwrap_or_default())
    }

    fn read_own_projects(&self, user: &str) -> Result<Option<OwnProjects>> {
        let mut own = Vec::new();
        for Versioned { record: member, .. } in self.records.memberships(user)? {
            let found: Option<Versioned<ProjectRecord>> =
                self.records.find(&ProjectRecord::key_for(member.project))?;
            if let Some(stored) = found
                && !stored.record.is_hidden()
            {
                own.push((member, stored.record));
            }
        }
        if own.is_empty() {
            return Ok(None);
        }

        // If several projects have the same name, the active one that got it last keeps it. For
        // example, Ben deletes a project, and Anna reuses her name for it. If Ben then restores his
        // project, it must not take the place of hers.
        own.sort_by_key(|(member, project)| {
            let labeled_at = member.renamed_at.unwrap_or(member.joined_at);
            (
                project.is_deleted(),
                Reverse((labeled_at, project.number.0)),
            )
        });

        let mut taken = HashSet::new();
        let mut duplicates = Vec::new();
        for (member, _) in &mut own {
            let is_first = taken.insert(fold_name(&member.label));
            if !is_first {
                duplicates.push(member);
            }
        }
        for member in duplicates {
            member.label = unique_name(&member.label, &taken);
            taken.insert(fold_name(&member.label));
        }

        let mut active = Vec::new();
        let mut deleted = Vec::new();
        for (member, project) in own {
            let list = if project.is_deleted() {
                &mut deleted
            } else {
                &mut active
            };
            list.push(VisibleProject {
                number: project.number,
                id: project.id,
                name: Name::new(member.label)?,
                role: member.role,
                is_payer: project.payer.as_deref() == Some(user),
                is_in_place: project.shown_folder.is_some(),
            });
        }

        active.sort_by(|a, b| a.name.cmp(&b.name));
        deleted.sort_by(|a, b| a.name.cmp(&b.name));
        let active = active.into();
        Ok(Some(OwnProjects {
            active_for_nextcloud: without_phone_folders(&active, taken)?,
            active,
            deleted: deleted.into(),
        }))
    }

    /// Returns the project's own name, after checking that `user` can see the project under that
    /// name.
    ///
    /// # Errors
    /// `Exists` if the user already sees another project under this name; `Denied` if the user has
    /// too many projects; catalog errors.
    pub(crate) fn require_exact_label(
        &self,
        user: &str,
        project: &ProjectRecord,
    ) -> Result<String> {
        let label = self.available_label(user, project)?;
        if label == project.name {
            return Ok(label);
        }
        Err(Error::exists(format!("the name {} is taken", project.name))
            .with_code(ErrorCode::NameTaken)
            .with_params(ErrorParams::name(&project.name)))
    }

    /// Returns the name under which `user` will see a project: the project's own name, with a
    /// numeric suffix if another of the user's active projects has that name. Names are compared
    /// case-insensitively and in Unicode NFC, because Windows and macOS clients list the projects
    /// in one folder.
    ///
    /// # Errors
    /// `Denied` if the user has too many projects; catalog errors.
    pub(crate) fn available_label(&self, user: &str, project: &ProjectRecord) -> Result<String> {
        let ProjectRecord { number, name, .. } = project;
        if *number == ProjectNumber::HOME {
            return Ok(HOME.to_owned());
        }

        // Bypass the cache. The commit that uses this result requires the account to be unchanged,
        // so a concurrent change to the user's projects cannot go unnoticed.
        let own = self.read_own_projects(user)?.unwrap_or_default();
        let others = own
            .active
            .iter()
            .filter(|visible| visible.number != *number);
        let paid_deleted = own.deleted.iter().filter(|deleted| deleted.is_payer);
        if others.clone().count() + paid_deleted.count() >= MAX_PROJECTS_PER_USER {
            let message =
                format!("{user} is a member of {MAX_PROJECTS_PER_USER} projects: remove one first");
            return Err(Error::denied(message));
        }

        let mut taken: HashSet<String> = others
            .map(|visible| fold_name(&visible.name.to_string()))
            .collect();
        // An ID must always resolve to its project, even for a user who is not a member yet.
        // Reserve every name that looks like an ID, whether or not a project has that ID, so that
        // the resulting name does not reveal which projects exist.
        let folded = fold_name(name);
        if folded == HOME || looks_like_project_id(name) {
            taken.insert(folded);
        }
        Ok(unique_name(name, &taken))
    }

    /// Like [`Access::available_label`], but appends "(shared)" if the label is also a top-level
    /// name in the user's private project. The user's phone may be uploading to a folder of that
    /// name, and would otherwise start uploading to this project instead.
    pub(crate) fn chosen_label(&self, user: &str, project: &ProjectRecord) -> Result<String> {
        let label = self.available_label(user, project)?;
        if self.has_private_item(user, &label)? {
            return self.shared_label(user, project);
        }
        Ok(label)
    }

    /// Returns true if `label` is a top-level name in the private project of `user`.
    pub(crate) fn has_private_item(&self, user: &str, label: &str) -> Result<bool> {
        let private = self
            .records
            .account(user)?
            .and_then(|stored| stored.record.private_project);
        if let Some(private) = private
            && let Some(drive) = existing(self.drives.open(private))?
        {
            // WebDAV also finds a project under the other Unicode normalizations of its name.
            let spellings: [String; 3] =
                [label.into(), label.nfc().collect(), label.nfd().collect()];
            for spelling in spellings {
                if let Ok(name) = Name::new(spelling)
                    && existing(drive.lookup(NodeId::ROOT, &name))?.is_some()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Like [`Access::chosen_label`], for a user who did not choose the project's name. The label
    /// names `added_by`, the user who adds or invites `user`. If there is no such other user, it
    /// names the project's payer.
    pub(crate) fn label_for_joining(
        &self,
        user: &str,
        project: &ProjectRecord,
        added_by: Option<&str>,
    ) -> Result<String> {
        let origin = added_by
            .filter(|other| *other != user)
            .or(project.payer.as_deref());
        let name = match origin {
            // Avoid `ben (private) (ben)`.
            Some(origin) if project.name == private_project_name(origin) => PRIVATE_LABEL,
            _ => &project.name,
        };

        let labeled = ProjectRecord {
            name: label_with_origin(name, origin),
            ..project.clone()
        };
        self.chosen_label(user, &labeled)
    }

    /// Like [`Access::available_label`], with "(shared)" after the project's name.
    pub(crate) fn shared_label(&self, user: &str, project: &ProjectRecord) -> Result<String> {
        let name = format!("{} (shared)", project.name);
        self.available_label(
            user,
            &ProjectRecord {
                name,
                ..project.clone()
            },
        )
    }

    /// Returns the project with this ID, even if it has been deleted or purged.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    fn project_by_id(&self, id: &str) -> Result<Option<Versioned<ProjectRecord>>> {
        self.records
            .find_in(Some(ProjectRecord::BY_ID), id.as_bytes())
    }
}

/// Renames the projects that have the name of a phone's default folder. `taken` holds the names of
/// all the user's projects, normalized with [`fold_name`].
fn without_phone_folders(
    projects: &Arc<[VisibleProject]>,
    mut taken: HashSet<String>,
) -> Result<Arc<[VisibleProject]>> {
    let is_reserved = |project: &VisibleProject| is_phone_folder(&project.name.to_string_lossy());
    if !projects.iter().any(is_reserved) {
        return Ok(projects.clone());
    }

    let mut renamed = projects.to_vec();
    for project in renamed.iter_mut().filter(|project| is_reserved(project)) {
        let name = format!("{} ({PROJECT_SUFFIX})", project.name.to_string_lossy());
        let name = unique_name(&name, &taken);
        taken.insert(fold_name(&name));
        project.name = Name::new(name)?;
    }
    renamed.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(renamed.into())
}

/// Returns a label such as `Taxes (ben)` for a name that someone else chose. Without the suffix,
/// Ben could put a `.git` or `node_modules` above all of the user's files, or receive the scans
/// that the user's phone uploads to `Scans`.
///
/// `origin` is a user name rather than a display name, because anyone can take any display name.
fn label_with_origin(name: &str, origin: Option<&str>) -> String {
    let name = plain_name(name);
    let is_reserved = |user: &str| {
        [PRIVATE_LABEL, SERVER_ORIGIN, PROJECT_SUFFIX]
            .iter()
            .any(|word| user.eq_ignore_ascii_case(word))
    };
    match origin {
        // `Taxes (private)` would look like a safe place.
        Some(user) if is_reserved(user) => format!("{name} (user {user})"),
        Some(user) => format!("{name} ({user})"),
        None => format!("{name} ({SERVER_ORIGIN})"),
    }
}

/// Removes the characters with which a name could hide its folder (a leading dot), become an option
/// in `tar cf x *` (a leading dash), or scramble the text that follows it.
pub(crate) fn plain_name(name: &str) -> String {
    let name = name.replace(is_bidi_control, "");
    let is_special = |character: char| matches!(character, '.' | '-') || character.is_whitespace();
    match name.trim_start_matches(is_special).trim_end() {
        "" => "project".to_owned(),
        plain => plain.to_owned(),
    }
}

/// Returns true for a character that changes the direction of the text after it. Source: Unicode
/// Standard Annex #9 § 2.
pub(crate) fn is_bidi_control(character: char) -> bool {
    matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns a key that is equal for names that collide on Windows or macOS.
fn fold_name(name: &str) -> String {
    name.to_lowercase().nfc().collect()
}

/// Returns `name`, with a numeric suffix if it is taken. The names in `taken` must have been
/// normalized with [`fold_name`].
fn unique_name(name: &str, taken: &HashSet<String>) -> String {
    let numbered = (2..=taken.len() + 2).map(|number| format!("{name} {number}"));
    let free = [name.to_owned()]
        .into_iter()
        .chain(numbered)
        .find(|label| !taken.contains(&fold_name(label)));
    free.expect("there are more candidates than taken names")
}

/// Returns true if `text` looks like a project ID, whether or not a project has this ID.
fn looks_like_project_id(text: &str) -> bool {
    text.strip_prefix('p')
        .is_some_and(|characters| matches_alphabet(characters, PROJECT_ID_CHARS))
}

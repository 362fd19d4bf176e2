//! Keeps one project for each folder that the server shows in place.
//!
//! See `docs/decisions/0755-show-folders-as-read-only-projects.md`.

use crate::projects::{RESTORE_WINDOW_NS, validate_name};
use crate::records::{
    Account, AuditEvent, BY_KEY, Precondition, ProjectRecord, RecordChanges, Versioned,
};
use crate::{Caller, SERVER, Services};
use larder_core::{ProjectNumber, Result, Role};
use larder_drive::Drive;
use larder_store::catalog::RecordRange;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The project of a folder that is shown in place.
pub struct ShownProject {
    /// The project number.
    pub number: ProjectNumber,
    /// The name under which the first admin sees the project.
    pub name: String,
    /// The drive, which accepts files without their chunks.
    pub drive: Arc<Drive>,
}

impl Services {
    /// Returns the project of the folder `dir`, after creating or restoring it if necessary. Call
    /// this before serving requests.
    ///
    /// # Errors
    /// `Invalid` if the folder's name is not a valid project name; `Denied` for too many projects;
    /// store errors.
    pub fn show_folder(&self, dir: &Path) -> Result<ShownProject> {
        let found = self
            .shown_projects()?
            .into_iter()
            .find(|stored| stored.record.shown_folder.as_deref().map(Path::new) == Some(dir));
        let project = match found {
            None => self.add_shown_project(dir)?,
            Some(Versioned {
                version,
                record: mut project,
            }) => {
                if project.is_deleted() {
                    project.purge_at = None;
                    let unchanged = Precondition::Version(version);
                    self.commit_shown(
                        RecordChanges::default(),
                        &project,
                        unchanged,
                        "project-restored",
                    )?;
                }
                project
            }
        };

        let ProjectRecord { number, name, .. } = project;
        let drive = self.drives.open(number)?;
        self.hosts.enable_hosted_fetching(number, &drive)?;
        let name = match self
            .access
            .own_project(number, &self.accounts.default_user()?)?
        {
            Some(own) => own.name.to_string(),
            None => name,
        };
        Ok(ShownProject {
            number,
            name,
            drive,
        })
    }

    /// Deletes the projects of all shown folders other than `kept`, and returns the paths of those
    /// folders. [`Services::show_folder`] restores such a project for 30 days. Call this before
    /// serving requests.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn hide_other_folders(&self, kept: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let mut hidden = Vec::new();
        for Versioned {
            version,
            record: mut project,
        } in self.shown_projects()?
        {
            let dir = PathBuf::from(project.shown_folder.clone().unwrap_or_default());
            if !project.is_deleted() && !kept.contains(&dir) {
                project.purge_at = Some(self.records.expiry_after(RESTORE_WINDOW_NS));
                let unchanged = Precondition::Version(version);
                self.commit_shown(
                    RecordChanges::default(),
                    &project,
                    unchanged,
                    "project-deleted",
                )?;
                self.drives.release_fetcher(project.number);
                hidden.push(dir);
            }
        }
        Ok(hidden)
    }

    /// Returns the projects of shown folders, including deleted projects that can still be
    /// restored.
    fn shown_projects(&self) -> Result<Vec<Versioned<ProjectRecord>>> {
        let mut projects: Vec<Versioned<ProjectRecord>> =
            self.records.all(BY_KEY, &RecordRange::All)?;
        projects.retain(|stored| stored.record.shown_folder.is_some() && !stored.record.is_purged);
        Ok(projects)
    }

    /// Creates a project that the admins own. It has no payer, because its files take no space in
    /// the store.
    fn add_shown_project(&self, dir: &Path) -> Result<ProjectRecord> {
        let name = validate_name(&dir.file_name().unwrap_or_default().to_string_lossy())?;
        let mut changes = RecordChanges::default();
        let mut project = self.projects.allocate(&mut changes, name)?;
        project.shown_folder = Some(dir.to_string_lossy().into_owned());

        // Whoever runs the server chose the name, but the other admins did not.
        let server_owner = self.accounts.owner()?;
        self.records.for_each(|account: Versioned<Account>| {
            if !account.record.is_active_admin() {
                return Ok(());
            }
            let user = &account.record.name;
            let label = if server_owner.as_ref() == Some(user) {
                self.access.chosen_label(user, &project)?
            } else {
                self.access.label_for_joining(user, &project, None)?
            };
            changes.put(&account.record, Precondition::Version(account.version));
            self.members
                .join(&mut changes, &mut project, user, Role::Owner, label)?;
            Ok(())
        })?;

        self.commit_shown(changes, &project, Precondition::Absent, "project-added")?;
        Ok(project)
    }

    /// Commits `changes` together with `project` and an audit event.
    fn commit_shown(
        &self,
        mut changes: RecordChanges,
        project: &ProjectRecord,
        precondition: Precondition,
        action: &'static str,
    ) -> Result<()> {
        changes.put(project, precondition);
        let event = Caller::operator(SERVER).audit_event(action, &project.id);
        changes.audit(AuditEvent {
            project: Some(project.number),
            purge_at: project.purge_at,
            ..event
        });
        self.records.commit(changes)
    }
}

//! The endpoints about the history of files and about long changes, which `table` lists.

use crate::access::Access::{self, Project, Writer};
use crate::endpoint::Endpoint;
use crate::files::{past, selected, trash, update, versions};
use crate::jobs;
use crate::parameters::ParameterFormat::{Needed, Text, Time};
use larder_messages::{
    DeletedAgain, DeletedFile, FileVersion, RestoredFile, RestoredFiles, VersionToRestore,
};
use larder_team::ProjectAction;

const READ: Access = Project(ProjectAction::Read);
const WRITE: Access = Project(ProjectAction::Write);
const MANAGE: Access = Project(ProjectAction::Manage);

pub(super) const LIST_DELETED: Endpoint =
    Endpoint::new("GET", "/api/projects/{project}/trash", READ, selected::list)
        .about("Lists what was deleted from a folder, by name, or in the whole project, newest first.")
        .query(&selected::PARAMETERS)
        .lists::<DeletedFile>()
        .on_drive(trash::list);
pub(super) const RESTORE_MANY: Endpoint =
    Endpoint::new("POST", "/api/projects/{project}/trash/restore", WRITE, selected::restore)
        .about("Restores many deleted files at once: some, or all by a user, on a device or in a time.")
        .takes::<selected::DeletionsToRestore>()
        .takes_up_to(update::BODY_BYTES, update::MEMORY_BYTES)
        .returns::<RestoredFiles>(200)
        .as_job();
pub(super) const DELETE_AGAIN: Endpoint =
    Endpoint::new("DELETE", "/api/projects/{project}/trash/restore", WRITE, selected::take_back)
        .about("Deletes again what the last restore of many files brought back.")
        .returns::<DeletedAgain>(200);
pub(super) const RESTORE_DELETED: Endpoint =
    Endpoint::new("POST", "/api/projects/{project}/trash/{id}/restore", WRITE, trash::restore)
        .about("Restores a deleted file, or a folder with what was deleted with it.")
        .query(&[("to", Text, "Another path for it, which must be free.")])
        .returns::<RestoredFile>(200)
        .repeatable()
        .as_job();
pub(super) const PURGE_DELETED: Endpoint =
    Endpoint::new("DELETE", "/api/projects/{project}/trash/{id}", MANAGE, trash::purge)
        .about("Deletes a file for good that was deleted before, or a folder with its contents.");
pub(super) const LIST_VERSIONS: Endpoint =
    Endpoint::new("GET", "/api/projects/{project}/versions", READ, versions::list)
        .about("Lists the present and earlier versions of a file or folder, newest first.")
        .query(&[("path", Needed, "The file or folder.")])
        .lists::<FileVersion>()
        .on_drive(versions::list_on);
pub(super) const PURGE_VERSION: Endpoint =
    Endpoint::new("DELETE", "/api/projects/{project}/versions", MANAGE, versions::purge)
        .about("Deletes an earlier version of a file for good.")
        .query(&[
            ("path", Needed, "The file."),
            ("until", Time, "When the version ended, as the list says. It is needed, too."),
        ]);
pub(super) const RESTORE_VERSION: Endpoint =
    Endpoint::new("POST", "/api/projects/{project}/versions/restore", WRITE, versions::restore)
        .about("Brings back an earlier version. The present one becomes an earlier one.")
        .takes::<VersionToRestore>()
        .returns::<RestoredFile>(200)
        .repeatable()
        .as_job()
        .on_drive(versions::restore_on);
pub(super) const SHOW_JOB: Endpoint = Endpoint::new("GET", "/api/jobs/{id}", Writer, jobs::one)
    .about("Returns how far a long change of the caller is, and its answer once it has ended.")
    .returns::<jobs::JobState>(200)
    .at_length();
pub(super) const CANCEL_JOB: Endpoint = Endpoint::new("POST", "/api/jobs/{id}/cancel", Writer, jobs::cancel)
    .about("Cancels a long change of the caller. Its answer says what it has done.");
pub(super) const REMOVE_JOB: Endpoint = Endpoint::new("DELETE", "/api/jobs/{id}", Writer, jobs::remove)
    .about("Forgets a long change of the caller, and cancels it unless it has ended.");
pub(super) const LIST_MOMENTS: Endpoint =
    Endpoint::new("GET", "/api/projects/{project}/moments", READ, past::moments)
        .about("Returns when something changed below a folder, as far back as the history goes.")
        .query(&[
            ("path", Text, "The folder; without it, that of the whole project."),
            ("since", Time, "Only changes since this time."),
            ("until", Time, "Only changes until this time."),
        ])
        .returns::<past::FolderMoments>(200)
        .at_length();

//! Endpoint table entries for file history and background jobs.

use crate::access::AccessRule::{self, Project, Writer};
use crate::endpoint::Endpoint;
use crate::files::{bulk_restore, past, trash, undo, update, versions};
use crate::jobs;
use crate::parameters::ParameterFormat::{RequiredText, Text, Time};
use larder_rest_proto::{
    ChangesToUndo, DeletedFile, FileVersion, PurgedVersions, RestoredFile, RestoredFiles,
    UndoResult, VersionToRestore,
};
use larder_services::ProjectAction;

const READ: AccessRule = Project(ProjectAction::Read);
const WRITE: AccessRule = Project(ProjectAction::Write);
const MANAGE: AccessRule = Project(ProjectAction::Manage);

pub(super) const LIST_DELETED: Endpoint = Endpoint::new(
    "GET",
    "/api/projects/{project}/trash",
    READ,
    bulk_restore::list,
)
.summary("Lists the files deleted from a folder, by name, or from the whole project, newest first.")
.query(&bulk_restore::PARAMETERS)
.lists::<DeletedFile>()
.on_drive(bulk_restore::list_on_drive);
pub(super) const RESTORE_MANY: Endpoint = Endpoint::new(
    "POST",
    "/api/projects/{project}/trash/restore",
    WRITE,
    bulk_restore::restore,
)
.summary("Restores many deleted files at once.")
.takes::<bulk_restore::DeletionsToRestore>()
.body_limit(update::BODY_BYTES, update::MEMORY_BYTES)
.returns::<RestoredFiles>(200)
.as_job();
pub(super) const UNDO: Endpoint =
    Endpoint::new("POST", "/api/projects/{project}/undo", WRITE, undo::undo)
        .summary("Takes back the changes of a user or device, and keeps everyone else's work.")
        .takes::<ChangesToUndo>()
        .returns::<UndoResult>(200)
        .large_response()
        .as_job();
pub(super) const REVERT_UNDO: Endpoint = Endpoint::new(
    "DELETE",
    "/api/projects/{project}/undo",
    WRITE,
    undo::revert,
)
.summary("Takes back the caller's last undo, or their last restore of many deleted files.")
.returns::<UndoResult>(200)
.large_response()
.as_job();
pub(super) const RESTORE_DELETED: Endpoint = Endpoint::new(
    "POST",
    "/api/projects/{project}/trash/{id}/restore",
    WRITE,
    trash::restore,
)
.summary("Restores a deleted file, or a folder with everything that was deleted with it.")
.query(&[(
    "to",
    Text,
    "A different path to restore to, which must not exist.",
)])
.returns::<RestoredFile>(200)
.idempotent()
.as_job();
pub(super) const PURGE_DELETED: Endpoint = Endpoint::new(
    "DELETE",
    "/api/projects/{project}/trash/{id}",
    MANAGE,
    trash::purge,
)
.summary("Permanently removes a deleted file, or a deleted folder with its contents.");
pub(super) const LIST_VERSIONS: Endpoint = Endpoint::new(
    "GET",
    "/api/projects/{project}/versions",
    READ,
    versions::list,
)
.summary("Lists the current and earlier versions of a file or folder, newest first.")
.query(&[("path", RequiredText, "The file or folder.")])
.lists::<FileVersion>()
.on_drive(versions::list_on_drive);
pub(super) const PURGE_VERSION: Endpoint = Endpoint::new(
    "DELETE",
    "/api/projects/{project}/versions",
    MANAGE,
    versions::purge,
)
.summary("Permanently deletes an earlier version of a file.")
.query(&[
    ("path", RequiredText, "The file."),
    (
        "until",
        Time,
        "The version's `until` time from the version list. Required.",
    ),
]);
pub(super) const PURGE_VERSIONS: Endpoint = Endpoint::new(
    "DELETE",
    "/api/projects/{project}/versions/all",
    MANAGE,
    versions::purge_all,
)
.summary("Permanently deletes all earlier versions of a file. The current version stays.")
.query(&[("path", RequiredText, "The file.")])
.returns::<PurgedVersions>(200);
pub(super) const RESTORE_VERSION: Endpoint = Endpoint::new(
    "POST",
    "/api/projects/{project}/versions/restore",
    WRITE,
    versions::restore,
)
.summary("Restores an earlier version. The current version is kept in the history.")
.takes::<VersionToRestore>()
.returns::<RestoredFile>(200)
.idempotent()
.as_job()
.on_drive(versions::restore_on_drive);
pub(super) const SHOW_JOB: Endpoint = Endpoint::new("GET", "/api/jobs/{id}", Writer, jobs::status)
    .summary(
        "Returns the progress of one of the caller's background jobs, and its response once it has \
         finished.",
    )
    .returns::<jobs::JobState>(200)
    .large_response();
pub(super) const CANCEL_JOB: Endpoint =
    Endpoint::new("POST", "/api/jobs/{id}/cancel", Writer, jobs::cancel).summary(
        "Cancels one of the caller's background jobs. The job's response reports what was done.",
    );
pub(super) const REMOVE_JOB: Endpoint =
    Endpoint::new("DELETE", "/api/jobs/{id}", Writer, jobs::remove).summary(
        "Removes one of the caller's background jobs, and cancels it if it is still running.",
    );
pub(super) const LIST_MOMENTS: Endpoint = Endpoint::new(
    "GET",
    "/api/projects/{project}/moments",
    READ,
    past::moments,
)
.summary(
    "Returns the times at which anything changed under a folder, as far back as the history goes.",
)
.query(&[
    ("path", Text, "The folder. Defaults to the project root."),
    ("since", Time, "Only changes since this time."),
    ("until", Time, "Only changes until this time."),
])
.returns::<past::FolderMoments>(200)
.large_response();

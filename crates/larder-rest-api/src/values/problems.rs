//! The entries of a server's list of problems. The daemon decides which of them apply.

use larder_core::{Error, Result};
use larder_rest_proto::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// Something that needs an admin's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServerProblem {
    /// The kind of problem. A list has at most one problem of each kind.
    #[schema(schema_with = code_schema)]
    pub code: ProblemCode,
    /// When the problem was first noticed.
    #[schema(format = DateTime)]
    pub since: String,
    /// What is wrong, in English. The text depends only on the code.
    pub summary: String,
    /// The disk, folder, amount or error concerned, if any. It never names a user's file.
    pub detail: Option<String>,
    /// What to do, in English. Commands are enclosed in backticks.
    pub next_step: String,
    /// True if the problem stays on the list until an admin dismisses it.
    pub can_dismiss: bool,
}

impl ServerProblem {
    /// Returns the summary, followed by the detail if there is one.
    pub fn sentence(&self) -> String {
        match &self.detail {
            Some(detail) => format!("{}: {detail}", self.summary),
            None => self.summary.clone(),
        }
    }

    /// Replaces `larder` in the commands of the next step with `prefix`, such as `sudo larder` or
    /// `larder --data DIR`, so that the commands reach the right drive.
    pub fn set_command_prefix(&mut self, prefix: &str) {
        self.next_step = self.next_step.replace("`larder ", &format!("`{prefix} "));
    }
}

/// The kinds of problem, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCode {
    /// Another server was restored from this drive's backup and has taken it over, so changes made
    /// here are not backed up.
    Replaced,
    /// The server was restored from a backup, and rejects its clients until this is dismissed.
    Restored,
    /// The server shows a restore point, and changes made here are not backed up.
    RestorePointView,
    /// Segments of the log are missing.
    MissingSegments,
    /// The index was built from a damaged log, so it may lack files.
    IndexGaps,
    /// Files or earlier versions use chunks that are known to be damaged.
    DamagedFiles,
    /// The backup has lost objects, or files that the disk does not have either.
    BackupDamaged,
    /// The last restore drill has failed.
    DrillFailed,
    /// The data disk has failed a read or returned bad data since this was last dismissed.
    DiskErrors,
    /// The last scrub failed, could not check some data, or could not repair damaged metadata.
    IncompleteScrub,
    /// An error kept the server from checking for one of the other problems.
    CheckFailed,
    /// Applications wrote files through a mount on the server, and there is no space to store them.
    NotStored,
    /// The disk of the backup is nearly full.
    BackupLowSpace,
    /// The backup is failing, or is several minutes behind.
    BackupLate,
    /// The last attempt to update a second copy of the backup failed, or was over 35 days ago.
    CopyLate,
    /// The server is the primary of a cluster, and no standby could take over.
    NoStandby,
    /// The disk is nearly full.
    LowSpace,
    /// The disk of a folder that is shown in place is missing.
    FolderMissing,
    /// The mount that the server was started with has failed, or was ejected.
    NotMounted,
    /// The certificate expires soon and has not been renewed.
    CertificateExpiring,
    /// The process's open file limit is too low.
    LowOpenFileLimit,
    /// Data of an earlier release could not be migrated, and is kept as it was.
    NotMigrated,
    /// The last attempt to deliver a notification failed.
    NotifyFailing,
    /// The drive has no backup, and no admin has dismissed that.
    NoBackup,
    /// A problem that only a newer release knows.
    #[serde(other)]
    Unknown,
}

impl ProblemCode {
    /// All codes that this release reports, most urgent first.
    pub const ALL: [Self; 24] = [
        Self::Replaced,
        Self::Restored,
        Self::RestorePointView,
        Self::MissingSegments,
        Self::IndexGaps,
        Self::DamagedFiles,
        Self::BackupDamaged,
        Self::DrillFailed,
        Self::DiskErrors,
        Self::IncompleteScrub,
        Self::CheckFailed,
        Self::NotStored,
        Self::BackupLowSpace,
        Self::BackupLate,
        Self::CopyLate,
        Self::NoStandby,
        Self::LowSpace,
        Self::FolderMissing,
        Self::NotMounted,
        Self::CertificateExpiring,
        Self::LowOpenFileLimit,
        Self::NotMigrated,
        Self::NotifyFailing,
        Self::NoBackup,
    ];

    /// Returns the code with this name.
    ///
    /// # Errors
    /// `NotFound` if there is none.
    pub fn parse(name: &str) -> Result<Self> {
        let code = Self::ALL.into_iter().find(|code| code.name() == name);
        code.ok_or_else(|| Error::not_found("no problem has this code"))
    }

    /// Returns the name that represents the code in JSON, metrics and commands.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replaced => "replaced",
            Self::Restored => "restored",
            Self::RestorePointView => "restore_point_view",
            Self::MissingSegments => "missing_segments",
            Self::IndexGaps => "index_gaps",
            Self::DamagedFiles => "damaged_files",
            Self::BackupDamaged => "backup_damaged",
            Self::DrillFailed => "drill_failed",
            Self::DiskErrors => "disk_errors",
            Self::IncompleteScrub => "incomplete_scrub",
            Self::CheckFailed => "check_failed",
            Self::NotStored => "not_stored",
            Self::BackupLowSpace => "backup_low_space",
            Self::BackupLate => "backup_late",
            Self::CopyLate => "copy_late",
            Self::NoStandby => "no_standby",
            Self::LowSpace => "low_space",
            Self::FolderMissing => "folder_missing",
            Self::NotMounted => "not_mounted",
            Self::CertificateExpiring => "certificate_expiring",
            Self::LowOpenFileLimit => "low_open_file_limit",
            Self::NotMigrated => "not_migrated",
            Self::NotifyFailing => "notify_failing",
            Self::NoBackup => "no_backup",
            Self::Unknown => "unknown",
        }
    }

    /// Returns true if the problem means that data is damaged or missing now.
    pub fn is_damage(self) -> bool {
        matches!(
            self,
            Self::MissingSegments | Self::IndexGaps | Self::DamagedFiles | Self::BackupDamaged
        )
    }

    /// Returns true if the problem often ends by itself within a minute.
    pub fn is_often_brief(self) -> bool {
        matches!(
            self,
            Self::CheckFailed
                | Self::NotStored
                | Self::BackupLate
                | Self::NoStandby
                | Self::LowSpace
                | Self::FolderMissing
                | Self::NotMounted
        )
    }

    /// Returns true if an admin can dismiss the problem. All others end when their cause does.
    pub fn can_dismiss(self) -> bool {
        matches!(
            self,
            Self::Restored | Self::DiskErrors | Self::CopyLate | Self::NotMigrated | Self::NoBackup
        )
    }
}

fn code_schema() -> ObjectBuilder {
    words::one_of(&ProblemCode::ALL.map(ProblemCode::name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_match_their_json_values_and_newer_codes_are_accepted() {
        for code in ProblemCode::ALL {
            assert_eq!(json!(code), code.name());
        }
        let newer = serde_json::from_value(json!("of_a_later_release"));
        assert_eq!(newer.ok(), Some(ProblemCode::Unknown));
    }
}

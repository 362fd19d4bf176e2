//! `larder conflicts`: lists or resolves conflicts in mounts and synced folders.
//!
//! A *pair* is a local folder together with the folder on a server that it is synced with.

use crate::context::CliContext;
use crate::output::Table;
use crate::sync_state::synced_pairs;
use crate::{escape, progress, target};
use clap::{Args, ValueEnum};
use larder_core::{ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{decode, send_to_running};
use larder_daemon::control::protocol::{ControlRequest, FoldersRequest};
use larder_device::conflicts::{ListedConflict, in_folder, resolve_in_folder};
use larder_device::folders::pair::SyncPair;
use larder_device::known_projects::KnownProjects;
use larder_device::origin_file::OriginFile;
use larder_device_proto::SplitProject;
use larder_rest_proto::{ChangeAuthor, ConflictCause};
use larder_sync::conflict::Keep;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List or resolve conflicts between this device and the server
#[derive(Args, Debug)]
pub struct ConflictsArgs {
    /// Folder in a mounted project or a synced folder; with --keep, either of the two conflicting
    /// files [default: the current directory if it is in a mounted project, or else all mounts and
    /// synced folders]
    path: Option<PathBuf>,
    /// Resolve the conflict by keeping the file, its conflict copy, or both
    #[arg(
        long,
        value_enum,
        value_name = "file|copy|both",
        hide_possible_values = true,
        requires = "path"
    )]
    keep: Option<KeepArg>,
}

/// How a conflict is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepArg {
    /// Keep the version that reached the server first
    File,
    /// Keep the version in the conflict copy, which may come from another device
    Copy,
    /// Keep both files
    Both,
}

impl From<KeepArg> for Keep {
    fn from(keep: KeepArg) -> Keep {
        match keep {
            KeepArg::File => Keep::File,
            KeepArg::Copy => Keep::Copy,
            KeepArg::Both => Keep::Both,
        }
    }
}

impl ConflictsArgs {
    /// Lists the conflicts, or resolves one.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let pairs = synced_pairs(context);
        let synced = self.path.as_ref().and_then(|path| {
            let path = std::fs::canonicalize(path).ok()?;
            let candidates = pairs.iter().filter(|pair| pair.syncs(&path));
            let pair = candidates.max_by_key(|pair| pair.local.components().count())?;
            Some((pair, path))
        });

        let Some(keep) = self.keep.map(Keep::from) else {
            let conflicts = match synced {
                Some((pair, path)) => json!(in_folder(pair, &path)),
                None => self.list(context, &pairs)?,
            };
            context.show(&conflicts, |conflicts: Vec<ListedConflict>| {
                format_conflicts(&conflicts)
            })?;
            return Ok(ExitCode::SUCCESS);
        };

        let response = if let Some((pair, path)) = synced {
            let resolved = resolve_in_folder(pair, &path, keep)?;
            // If this fails, the next run still finds the decision.
            let _ = notify_device(context, &pair.local);
            json!(resolved)
        } else {
            let (store, path) = context.resolve_on_device(self.path.as_deref())?;
            let request = ControlRequest::Conflicts {
                path,
                keep: Some(keep),
            };
            let response = progress::send_request(&store, request)?;
            let mounts = target::mounted().unwrap_or_default();
            with_mount(response, mount_point(&store, &mounts))
        };
        context.show(&response, |response: ListedConflict| {
            format_resolved(keep, &response)
        })?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the conflicts in mounts and, if no path was given, in all synced folders.
    fn list(&self, context: &CliContext, pairs: &[SyncPair]) -> Result<Value> {
        let folders = context.resolve_all_on_device(self.path.as_deref());
        let has_mount = match folders.as_deref() {
            // A single drive may be the local drive, or a device that only syncs folders.
            Ok([(store, _)]) => {
                OriginFile::read(&store.data)?.is_some()
                    && !KnownProjects::read(&store.data)?.projects.is_empty()
            }
            Ok(_) => true,
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        let mut conflicts: Vec<Value> = Vec::new();
        // If nothing is mounted, this step fails with an error that says so. Skip it in that case
        // if there are synced folders to list instead.
        let lists_synced_folders = self.path.is_none() && !pairs.is_empty();
        if has_mount || !lists_synced_folders {
            conflicts = conflicts_in_mounts(
                folders?,
                &target::mounted().unwrap_or_default(),
                progress::send_request,
            )?;
        }
        if self.path.is_none() {
            let synced = pairs.iter().flat_map(|pair| in_folder(pair, &pair.local));
            conflicts.extend(synced.map(|conflict| json!(conflict)));
        }
        Ok(Value::Array(conflicts))
    }
}

/// Tells the process that syncs `folder`, if there is one, that a conflict has been resolved.
fn notify_device(context: &CliContext, folder: &Path) -> Result<()> {
    if let Some(data) = context.drive_at(folder)? {
        let request = FoldersRequest::Resolved;
        send_to_running(
            &context.store_in(Some(data))?,
            &ControlRequest::Folders { request },
        )?;
    }
    Ok(())
}

/// Returns the conflicts in `folders`, each tagged with its mount point. `send` sends a request to
/// a drive, and `mounts` pairs each data directory with its mount point.
///
/// # Errors
/// The first error from `send`, because a list that omitted one mount would look complete.
fn conflicts_in_mounts(
    folders: Vec<(StoreSettings, Vec<u8>)>,
    mounts: &[(PathBuf, PathBuf)],
    send: impl Fn(&StoreSettings, ControlRequest) -> Result<Value>,
) -> Result<Vec<Value>> {
    let has_several = folders.len() > 1;
    let mut conflicts = Vec::new();
    for (store, path) in folders {
        let mount = mount_point(&store, mounts);
        let location = mount.unwrap_or(&store.data).display();
        let response = match send(&store, ControlRequest::Conflicts { path, keep: None }) {
            Err(error) if has_several => return Err(error.context(location)),
            response => response?,
        };

        let found: Vec<Value> = decode(&response)?;
        for conflict in found {
            conflicts.push(with_mount(conflict, mount));
        }
    }
    Ok(conflicts)
}

fn mount_point<'a>(store: &StoreSettings, mounts: &'a [(PathBuf, PathBuf)]) -> Option<&'a Path> {
    mounts
        .iter()
        .find(|(data, _)| *data == store.source())
        .map(|(_, dir)| dir.as_path())
}

fn with_mount(mut conflict: Value, mount: Option<&Path>) -> Value {
    if let (Some(fields), Some(dir)) = (conflict.as_object_mut(), mount) {
        fields.insert("mount".to_owned(), dir.display().to_string().into());
    }
    conflict
}

fn format_conflicts(conflicts: &[ListedConflict]) -> String {
    if conflicts.is_empty() {
        return "No conflicts\n".to_owned();
    }
    let mut table = Table::new(["Found", "Conflict", "Version", "By", "Path"]);
    for conflict in conflicts {
        let [path, copy] = full_paths(conflict);
        let over = match conflict.over {
            ConflictCause::Content => "content",
            ConflictCause::Deleted => "deleted",
            ConflictCause::Recovered => "recovered",
        };
        let note = match &conflict.project {
            Some(SplitProject::Hidden) => " (moved to another project, which lacks this change)",
            Some(SplitProject::Named(name)) => {
                &format!(" (moved to the project {name}, which lacks this change)")
            }
            None if conflict.copy.is_none() => " (kept, although one side deleted or moved it)",
            None => "",
        };

        let found = to_local(&conflict.at);
        table
            .add([&*found, over, "file", &author(&conflict.by), &(path + note)].map(str::to_owned));
        if conflict.copy.is_some() {
            table.add(["", "", "copy", &author(&conflict.copy_by), &copy].map(str::to_owned));
        }
    }
    table.to_string()
}

fn author(by: &ChangeAuthor) -> String {
    if *by == ChangeAuthor::default() {
        "-".to_owned()
    } else {
        by.to_string()
    }
}

fn format_resolved(keep: Keep, response: &ListedConflict) -> String {
    let [path, copy] = full_paths(response).map(|path| escape::line(&path).into_owned());
    match keep {
        _ if response.copy.is_none() => format!("Kept {path}\n"),
        Keep::File => format!("Kept {path}\n"),
        Keep::Copy => format!("Kept the conflict copy as {path}\n"),
        Keep::Both => format!("Kept both files: {path} and {copy}\n"),
    }
}

/// Returns the full paths of the file and its conflict copy, in the form that this command accepts.
fn full_paths(conflict: &ListedConflict) -> [String; 2] {
    let mount = conflict.mount.as_deref().unwrap_or_default();
    let copy = conflict.copy.as_ref().unwrap_or(&conflict.path);
    [&conflict.path, copy].map(|path| format!("{mount}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Error;

    #[test]
    fn empty_list_says_no_conflicts() {
        assert_eq!(format_conflicts(&[]), "No conflicts\n");
    }

    #[test]
    fn each_version_has_its_author() {
        let by = |user: &str, device: &str| ChangeAuthor {
            user: Some(user.into()),
            device: Some(device.into()),
        };
        let one = ListedConflict {
            path: "/a".into(),
            copy: Some("/b".into()),
            by: by("anna", "desk"),
            copy_by: by("ben", "laptop"),
            ..ListedConflict::default()
        };
        let shown = format_conflicts(&[one]);
        assert!(shown.contains("file     anna (desk)   /a\n"), "{shown}");
        assert!(shown.ends_with("copy     ben (laptop)  /b\n"), "{shown}");
    }

    #[test]
    fn conflicts_in_several_mounts_show_full_paths() {
        let context = CliContext::default();
        let store = |data: &str| {
            context
                .store_in(Some(data.into()))
                .expect("the settings are valid")
        };
        let folders = || Vec::from(["/data/a", "/data/b"].map(|data| (store(data), Vec::new())));
        let mounts = [("/data/b", "/home/anna/B"), ("/data/a", "/home/anna/A")];
        let mounts = mounts.map(|(data, dir)| (PathBuf::from(data), PathBuf::from(dir)));
        let send = |_: &StoreSettings, _| Ok(json!([{ "path": "/letter", "copy": "/letter (2)" }]));
        let found = conflicts_in_mounts(folders(), &mounts, send).expect("both mounts respond");
        let conflict =
            |mount: &str| json!({ "mount": mount, "path": "/letter", "copy": "/letter (2)" });
        assert_eq!(found, [conflict("/home/anna/A"), conflict("/home/anna/B")]);
        let shown = format_conflicts(
            &decode::<Vec<ListedConflict>>(&Value::Array(found)).expect("the list is valid"),
        );
        assert!(
            shown.contains("  /home/anna/B/letter\n")
                && shown.ends_with("  /home/anna/B/letter (2)\n"),
            "{shown}"
        );

        let send = |store: &StoreSettings, _| {
            let is_stopped = store.data.ends_with("b");
            if is_stopped {
                Err(Error::unavailable("the process was stopped"))
            } else {
                Ok(json!([]))
            }
        };
        let error =
            conflicts_in_mounts(folders(), &mounts, send).expect_err("one mount does not respond");
        assert_eq!(error.to_string(), "/home/anna/B: the process was stopped");
    }

    #[test]
    fn failing_mount_is_not_reported_as_conflict_free() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let mut context = CliContext::default();
        context.options.data = Some(data.path().to_owned());
        let pair = SyncPair::new(
            data.path(),
            "https://host",
            "home/notes",
            Path::new("/notes"),
        );
        let pairs = [pair];
        let list = || {
            ConflictsArgs {
                path: None,
                keep: None,
            }
            .list(&context, &pairs)
        };
        assert_eq!(list().expect("there is no mount"), json!([]));
        std::fs::write(data.path().join("origin.json"), "{").expect("the file is written");
        assert_eq!(
            list().expect_err("the mount cannot be read").kind(),
            ErrorKind::Corrupt
        );
    }
}

//! `larder conflicts`: lists or resolves conflicts in mounts, and in synced and published folders.
//!
//! A *pair* is a local folder together with the folder on a server that it is synced with.

use crate::context::CliContext;
use crate::location::Location;
use crate::output::Table;
use crate::sync_state::synced_pairs;
use crate::{escape, progress, target};
use clap::{Args, ValueEnum};
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client::{decode, is_running, send_to_running};
use larder_daemon::control::protocol::{ControlRequest, FoldersRequest};
use larder_device::conflicts::{ListedConflict, in_folder, resolve_in_folder};
use larder_device::folders::pair::SyncPair;
use larder_device::folders::stored;
use larder_device::known_projects::KnownProjects;
use larder_device::origin_file::OriginFile;
use larder_device_proto::NewPlace;
use larder_rest_proto::{ChangeAuthor, ConflictCause};
use larder_sync::conflict::Keep;
use larder_system::shell::shell_quote;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List or resolve conflicts between this device and the server
#[derive(Args, Debug)]
pub struct ConflictsArgs {
    /// Folder in a mounted project, or a synced or published folder; with --keep, either of the two
    /// conflicting files [default: all mounts and folders]
    path: Option<PathBuf>,
    /// Resolve the conflict by keeping the original, the conflict copy, or both
    #[arg(
        long,
        value_enum,
        value_name = "original|copy|both",
        hide_possible_values = true,
        requires = "path"
    )]
    keep: Option<KeepArg>,
}

/// How a conflict is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepArg {
    /// Keep the version that reached the server first
    Original,
    /// Keep the version in the conflict copy, which may come from another device
    Copy,
    /// Keep both files
    Both,
}

impl From<KeepArg> for Keep {
    fn from(keep: KeepArg) -> Keep {
        match keep {
            KeepArg::Original => Keep::Original,
            KeepArg::Copy => Keep::Copy,
            KeepArg::Both => Keep::Both,
        }
    }
}

impl ConflictsArgs {
    /// Lists the conflicts, or resolves one.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let pairs = synced_pairs(context);
        let local = match self
            .path
            .as_deref()
            .map(Location::parse_or_local)
            .transpose()?
        {
            Some(Location::Outside(local)) => Some(local),
            _ => None,
        };
        let synced = local.clone().filter(|path| path.exists()).and_then(|path| {
            let candidates = pairs.iter().filter(|pair| pair.syncs(&path));
            let pair = candidates.max_by_key(|pair| pair.local.components().count())?;
            Some((pair, path))
        });

        let published = match &local {
            Some(path) if synced.is_none() => PublishedFolder::containing(context, path)?,
            _ => None,
        };

        let Some(keep) = self.keep.map(Keep::from) else {
            let mut skipped = Vec::new();
            let conflicts = match (synced, published) {
                (Some((pair, path)), _) => json!(in_folder(pair, &path)),
                (None, Some((folder, path))) => {
                    let mut conflicts: Vec<ListedConflict> = decode(&folder.send(&path, None)?)?;
                    for conflict in &mut conflicts {
                        folder.localize(conflict);
                    }
                    json!(conflicts)
                }
                (None, None) => self.list(context, &pairs, &mut skipped)?,
            };

            context.show(&conflicts, |conflicts: Vec<ListedConflict>| {
                if conflicts.is_empty() && !skipped.is_empty() {
                    return String::new();
                }
                format_conflicts(&conflicts)
            })?;
            if !skipped.is_empty() {
                return Err(not_published_error(&skipped));
            }
            return Ok(ExitCode::SUCCESS);
        };

        let response = if let Some((pair, path)) = synced {
            let resolved = resolve_in_folder(pair, &path, keep)?;
            // If this fails, the next run still finds the decision.
            let _ = notify_device(context, &pair.local);
            json!(resolved)
        } else if let Some((folder, path)) = published {
            let mut resolved: ListedConflict = decode(&folder.send(&path, Some(keep))?)?;
            folder.localize(&mut resolved);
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

    /// Returns the conflicts in mounts and, if no path was given, in all local folders. Adds the
    /// published folders that are not running to `skipped`.
    fn list(
        &self,
        context: &CliContext,
        pairs: &[SyncPair],
        skipped: &mut Vec<PathBuf>,
    ) -> Result<Value> {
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

        let mut published = Vec::new();
        if self.path.is_none() {
            for folder in PublishedFolder::all(context)? {
                if is_running(&folder.store)? {
                    published.push(folder);
                } else {
                    skipped.push(folder.local);
                }
            }
        }

        let mut conflicts: Vec<Value> = Vec::new();
        // If nothing is mounted, this step fails with an error that says so. Skip it in that case
        // if there are local folders to list instead.
        let lists_local_folders = self.path.is_none()
            && !(pairs.is_empty() && published.is_empty() && skipped.is_empty());
        if has_mount || !lists_local_folders {
            conflicts = conflicts_in_mounts(
                folders?,
                &target::mounted().unwrap_or_default(),
                progress::send_request,
            )?;
        }
        let list = |folder: &PublishedFolder| folder.send(Path::new("/"), None);
        skipped.extend(add_published_conflicts(&mut conflicts, &published, list)?);
        if self.path.is_none() {
            let synced = pairs.iter().flat_map(|pair| in_folder(pair, &pair.local));
            conflicts.extend(synced.map(|conflict| json!(conflict)));
        }
        Ok(Value::Array(conflicts))
    }
}

/// A folder that this machine publishes. Its conflict copies exist only in the project, but the
/// command shows and accepts their paths as if they were in the local folder.
struct PublishedFolder {
    /// The device and the project.
    store: StoreSettings,
    local: PathBuf,
    /// The folder in the project, starting with a slash.
    remote: PathBuf,
}

impl PublishedFolder {
    fn all(context: &CliContext) -> Result<Vec<Self>> {
        let mut published = Vec::new();
        for data in context.device_directories()? {
            for folder in stored(&data)? {
                if folder.is_published() {
                    let mut store = context.store_in(Some(data.clone()))?;
                    store.project = Some(folder.project);
                    published.push(Self {
                        store,
                        local: folder.local,
                        remote: folder.remote.into(),
                    });
                }
            }
        }
        Ok(published)
    }

    /// Returns the published folder that contains `path`, and the matching path in its project.
    /// `path` has no symlinks, and may be that of a conflict copy that does not exist locally.
    fn containing(context: &CliContext, path: &Path) -> Result<Option<(Self, PathBuf)>> {
        let candidates = Self::all(context)?.into_iter().filter_map(|folder| {
            let in_project = folder.remote.join(path.strip_prefix(&folder.local).ok()?);
            Some((folder, in_project))
        });
        Ok(candidates.max_by_key(|(folder, _)| folder.local.components().count()))
    }

    /// Lists the conflicts below `path` in the project, or resolves the one at `path`.
    fn send(&self, path: &Path, keep: Option<Keep>) -> Result<Value> {
        if !is_running(&self.store)? {
            return Err(not_published_error(std::slice::from_ref(&self.local)));
        }
        let path = path.as_os_str().as_bytes().to_vec();
        progress::send_request(&self.store, ControlRequest::Conflicts { path, keep })
    }

    /// Makes the paths of `conflict` relative to the local folder, if they are all inside it.
    fn localize(&self, conflict: &mut ListedConflict) {
        let relative = |path: &str| {
            let rest = Path::new(path).strip_prefix(&self.remote).ok()?;
            Some(format!("/{}", rest.display()))
        };
        let Some(path) = relative(&conflict.path) else {
            return;
        };
        let copy = conflict.copy.as_deref().and_then(relative);
        if copy.is_some() == conflict.copy.is_some() {
            conflict.mount = Some(self.local.display().to_string());
            conflict.path = path;
            conflict.copy = copy;
        }
    }
}

fn not_published_error(folders: &[PathBuf]) -> Error {
    let paths: Vec<_> = folders.iter().map(|path| path.to_string_lossy()).collect();
    let message = format!(
        "cannot check {} for conflicts while publishing is stopped",
        paths.join(", ")
    );
    Error::unavailable(message).with_hint("run `larder folders start`, and check `larder folders`")
}

/// Adds the conflicts in the projects of `published`, except for those that a mount has already
/// added to `conflicts`. `list` returns the conflicts in a folder's project. Returns the folders
/// that could not be checked.
fn add_published_conflicts(
    conflicts: &mut Vec<Value>,
    published: &[PublishedFolder],
    list: impl Fn(&PublishedFolder) -> Result<Value>,
) -> Result<Vec<PathBuf>> {
    let identity = |conflict: &Value| ["path", "copy", "at"].map(|key| conflict[key].clone());
    let mut listed: Vec<_> = conflicts.iter().map(identity).collect();
    let mut skipped = Vec::new();

    for folder in published {
        let response = match list(folder) {
            // The folder has failed to start, so its mirror is closed.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                skipped.push(folder.local.clone());
                continue;
            }
            response => response.map_err(|error| error.context(folder.local.display()))?,
        };

        for found in decode::<Vec<Value>>(&response)? {
            if listed.contains(&identity(&found)) {
                continue;
            }
            listed.push(identity(&found));

            // The conflict may belong to another folder in the same project.
            let mut conflict: ListedConflict = decode(&found)?;
            for other in published {
                if conflict.mount.is_none() && other.store.source() == folder.store.source() {
                    other.localize(&mut conflict);
                }
            }
            conflicts.push(json!(conflict));
        }
    }
    Ok(skipped)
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
            Some(NewPlace::Hidden) => " (moved to another project, which lacks this change)",
            Some(NewPlace::Named(name)) => &format!(" (moved to {name}, which lacks this change)"),
            None if conflict.copy.is_none() => " (kept, although one side deleted or moved it)",
            None => "",
        };

        let found = to_local(&conflict.at);
        table.add(
            [
                &*found,
                over,
                "original",
                &author(&conflict.by),
                &(path + note),
            ]
            .map(str::to_owned),
        );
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
        Keep::Original => format!("Kept {path}\n"),
        Keep::Copy => format!("Kept the conflict copy as {path}\n"),
        Keep::Both => format!("Kept both files: {path} and {copy}\n"),
    }
}

/// Returns the full paths of the file and its conflict copy, in the form that this command accepts.
fn full_paths(conflict: &ListedConflict) -> [String; 2] {
    let mount = conflict.mount.as_deref().unwrap_or_default();
    let copy = conflict.copy.as_ref().unwrap_or(&conflict.path);
    [&conflict.path, copy].map(|path| shell_quote(&format!("{mount}{path}")))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(shown.contains("original  anna (desk)   /a\n"), "{shown}");
        assert!(shown.ends_with("copy      ben (laptop)  /b\n"), "{shown}");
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
                && shown.ends_with("  '/home/anna/B/letter (2)'\n"),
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
    fn conflict_in_a_published_folder_is_listed_once() {
        let published = ["a", "b"].map(|name| PublishedFolder {
            store: CliContext::default()
                .store_in(Some("/data".into()))
                .expect("the settings are valid"),
            local: Path::new("/disk").join(name),
            remote: Path::new("/").join(name),
        });
        let conflict = json!({ "path": "/b/letter", "copy": "/b/letter (2)" });
        let list = |_: &PublishedFolder| Ok(json!([conflict]));

        let mut found = Vec::new();
        add_published_conflicts(&mut found, &published, list).expect("the device responds");
        assert_eq!(found.len(), 1);
        assert_eq!(found[0]["mount"], "/disk/b");
        assert_eq!(found[0]["copy"], "/letter (2)");

        let in_mount = with_mount(conflict.clone(), Some(Path::new("/mount")));
        let mut found = vec![in_mount.clone()];
        add_published_conflicts(&mut found, &published, list).expect("the device responds");
        assert_eq!(found, [in_mount]);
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
            .list(&context, &pairs, &mut Vec::new())
        };
        assert_eq!(list().expect("there is no mount"), json!([]));
        std::fs::write(data.path().join("origin.json"), "{").expect("the file is written");
        assert_eq!(
            list().expect_err("the mount cannot be read").kind(),
            ErrorKind::Corrupt
        );
    }
}

//! `larder conflicts`: lists the conflicts of mounts and of synchronised folders, or resolves one.
//! `control::conflicts` answers it for a mount, and `sync::pairs` for a synchronised folder.

use super::sync::pairs::SyncPair;
use crate::cli::context::CliContext;
use crate::cli::output::Table;
use crate::cli::{escape, progress, target};
use crate::config::StoreSettings;
use crate::control::client::decoded;
use crate::control::conflicts::ConflictAnswer;
use crate::control::protocol::ControlRequest;
use crate::remote::address::RemoteAddress;
use crate::time::local;
use clap::{Args, ValueEnum};
use larder_core::{ErrorKind, Result};
use larder_sync::conflict::Keep;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// List conflicts between this device and the server, or settle one
#[derive(Args, Debug)]
pub struct ConflictsArgs {
    /// Folder in a mount of a server's project, or a folder that `larder sync` synchronises; with --keep,
    /// one of the two files [default: the current directory if it is in such a mount, else all of them, and
    /// all synchronised folders]
    path: Option<PathBuf>,
    /// Resolve the conflict: keep the server's content, that of this device, or both files
    #[arg(
        long,
        value_enum,
        value_name = "server|local|both",
        hide_possible_values = true,
        requires = "path"
    )]
    keep: Option<KeepArg>,
}

/// How a conflict is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepArg {
    /// One file with the server's content
    Server,
    /// One file with this device's content
    Local,
    /// Both files
    Both,
}

impl From<KeepArg> for Keep {
    fn from(keep: KeepArg) -> Keep {
        match keep {
            KeepArg::Server => Keep::Server,
            KeepArg::Local => Keep::Local,
            KeepArg::Both => Keep::Both,
        }
    }
}

impl ConflictsArgs {
    /// Lists the conflicts, or resolves one.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let pairs = SyncPair::all(context);
        let synced = self.path.as_ref().and_then(|path| std::fs::canonicalize(path).ok());
        let synced = synced.and_then(|path| {
            let pair = pairs.iter().find(|pair| path.starts_with(&pair.local))?;
            Some((pair, path))
        });
        let Some(keep) = self.keep.map(Keep::from) else {
            let all = match synced {
                Some((pair, path)) => json!(pair.conflicts(&path)),
                None => self.list(context, &pairs)?,
            };
            context.show(&all, |all: Vec<ConflictAnswer>| listed(&all))?;
            return Ok(ExitCode::SUCCESS);
        };
        let answer = if let Some((pair, path)) = synced {
            json!(pair.resolve_conflict(&path, keep)?)
        } else {
            let (store, path) = context.resolve_on_device(self.path.as_deref())?;
            let answer = progress::ask(&store, ControlRequest::Conflicts { path, keep: Some(keep) })?;
            let mounts = target::mounted().unwrap_or_default();
            with_mount(answer, mount_point(&store, &mounts))
        };
        context.show(&answer, |answer: ConflictAnswer| settled(keep, &answer))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the conflicts of mounts and, without a path, of all synchronised folders.
    fn list(&self, context: &CliContext, pairs: &[SyncPair]) -> Result<Value> {
        let folders = context.resolve_all_on_device(self.path.as_deref());
        let has_mount = match folders.as_deref() {
            Ok([(store, _)]) => RemoteAddress::read(&store.data)?.is_some(),
            Ok(_) => true,
            Err(error) => error.kind() != ErrorKind::NotFound,
        };
        let mut all: Vec<Value> = Vec::new();
        // Without synchronised folders, the error says that there is no mount.
        if has_mount || self.path.is_some() || pairs.is_empty() {
            all = in_mounts(folders?, &target::mounted().unwrap_or_default(), progress::ask)?;
        }
        if self.path.is_none() {
            let synced = pairs.iter().flat_map(|pair| pair.conflicts(&pair.local));
            all.extend(synced.map(|conflict| json!(conflict)));
        }
        Ok(Value::Array(all))
    }
}

/// Returns the conflicts in `folders`, each with its mount. `ask` sends a request to a drive. `mounts` has
/// the data directory and the mount point of each mount.
///
/// # Errors
/// The first error of `ask`: without the conflicts of one mount, the list would look complete.
fn in_mounts(
    folders: Vec<(StoreSettings, Vec<u8>)>,
    mounts: &[(PathBuf, PathBuf)],
    ask: impl Fn(&StoreSettings, ControlRequest) -> Result<Value>,
) -> Result<Vec<Value>> {
    let are_several = folders.len() > 1;
    let mut all = Vec::new();
    for (store, path) in folders {
        let mount = mount_point(&store, mounts);
        let place = mount.unwrap_or(&store.data).display();
        let answer = ask(&store, ControlRequest::Conflicts { path, keep: None });
        let answer = answer.map_err(|error| if are_several { error.about(place) } else { error })?;
        let found: Vec<Value> = decoded(&answer)?;
        all.extend(found.into_iter().map(|conflict| with_mount(conflict, mount)));
    }
    Ok(all)
}

fn mount_point<'a>(store: &StoreSettings, mounts: &'a [(PathBuf, PathBuf)]) -> Option<&'a Path> {
    mounts.iter().find(|(data, _)| *data == store.data).map(|(_, dir)| dir.as_path())
}

fn with_mount(mut conflict: Value, mount: Option<&Path>) -> Value {
    if let Some((fields, dir)) = conflict.as_object_mut().zip(mount) {
        fields.insert("mount".to_owned(), dir.display().to_string().into());
    }
    conflict
}

fn listed(conflicts: &[ConflictAnswer]) -> String {
    if conflicts.is_empty() {
        return "No conflicts\n".to_owned();
    }
    let mut table = Table::new(["Found", "Conflict", "File", "Copy"]);
    for conflict in conflicts {
        let [path, copy] = whole_paths(conflict);
        table.add([local(&conflict.at), conflict.over.clone(), path, copy]);
    }
    table.to_string()
}

fn settled(keep: Keep, answer: &ConflictAnswer) -> String {
    let [path, copy] = whole_paths(answer).map(|path| escape::line(&path).into_owned());
    match keep {
        Keep::Server => format!("{path} has the server's content now\n"),
        Keep::Local => format!("{path} has the content of this device now\n"),
        Keep::Both => format!("Both files stay: {path} and {copy}\n"),
    }
}

/// Returns the paths of the file and of its copy, as this command takes them.
fn whole_paths(conflict: &ConflictAnswer) -> [String; 2] {
    let mount = conflict.mount.as_deref().unwrap_or_default();
    [&conflict.path, &conflict.copy].map(|path| format!("{mount}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Error;

    #[test]
    fn a_list_without_conflicts_says_so() {
        assert_eq!(listed(&[]), "No conflicts\n");
        let one = ConflictAnswer { path: "/a".into(), copy: "/b".into(), ..ConflictAnswer::default() };
        assert!(listed(&[one]).ends_with("/a    /b\n"));
    }

    #[test]
    fn conflicts_of_several_mounts_have_whole_paths() {
        let context = CliContext::default();
        let store = |data: &str| context.store_in(Some(data.into())).expect("the settings are valid");
        let folders = || Vec::from(["/data/a", "/data/b"].map(|data| (store(data), Vec::new())));
        let mounts = [("/data/b", "/home/anna/B"), ("/data/a", "/home/anna/A")];
        let mounts = mounts.map(|(data, dir)| (PathBuf::from(data), PathBuf::from(dir)));
        let ask = |_: &StoreSettings, _| Ok(json!([{ "path": "/letter", "copy": "/letter (2)" }]));
        let found = in_mounts(folders(), &mounts, ask).expect("both mounts answer");
        let conflict = |mount: &str| json!({ "mount": mount, "path": "/letter", "copy": "/letter (2)" });
        assert_eq!(found, [conflict("/home/anna/A"), conflict("/home/anna/B")]);
        let shown = listed(&decoded::<Vec<ConflictAnswer>>(&Value::Array(found)).expect("the list is valid"));
        assert!(shown.ends_with("  /home/anna/B/letter  /home/anna/B/letter (2)\n"), "{shown}");

        let ask = |store: &StoreSettings, _| {
            let is_stopped = store.data.ends_with("b");
            if is_stopped { Err(Error::unavailable("the process was stopped")) } else { Ok(json!([])) }
        };
        let error = in_mounts(folders(), &mounts, ask).expect_err("one mount does not answer");
        assert_eq!(error.to_string(), "/home/anna/B: the process was stopped");
    }

    #[test]
    fn a_mount_that_fails_is_not_one_without_conflicts() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let mut context = CliContext::default();
        context.common.data = Some(data.path().to_owned());
        let pair = SyncPair::new(&context, "https://host", "home/notes", Path::new("/notes"));
        let pairs = [pair.expect("the data directory is known")];
        let list = || ConflictsArgs { path: None, keep: None }.list(&context, &pairs);
        assert_eq!(list().expect("there is no mount"), json!([]));
        std::fs::write(data.path().join("origin.json"), "{").expect("the file is written");
        assert_eq!(list().expect_err("the mount cannot be read").kind(), ErrorKind::Corrupt);
    }
}

//! Remembers the mount that `larder up` was started with, so that its absence is a problem.

use super::mount_table;
use larder_core::{Error, ErrorKind};
use larder_device::problems::MissingMount;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};

/// The mount that a server should have, if any.
#[derive(Default)]
pub(crate) struct StartupMount(Mutex<Option<Expected>>);

struct Expected {
    source: PathBuf,
    report: MissingMount,
}

impl StartupMount {
    /// Records that `source` should be mounted at `dir`. `error` is why the first attempt failed.
    pub(crate) fn set(&self, source: &Path, dir: &Path, options: &[String], error: Option<&Error>) {
        let dir = dir.display().to_string();
        let mut arguments = vec![source.display().to_string(), dir.clone()];
        if !options.is_empty() {
            arguments.extend(["-o".to_owned(), options.join(",")]);
        }
        // If the server has stopped by then, the command must still return.
        arguments.push("--daemon".to_owned());

        let failure = error.map(|error| match error.kind() {
            // The original message names files, which notifications must not reveal.
            ErrorKind::NotEmpty => {
                "the folder is not empty; move its contents elsewhere".to_owned()
            }
            _ => error.to_string(),
        });
        *self.0.lock() = Some(Expected {
            source: source.to_owned(),
            report: MissingMount {
                dir,
                arguments,
                failure,
            },
        });
    }

    /// Records that the mount is no longer wanted.
    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the mount, unless its source is mounted somewhere. Never accesses a disk or a mount.
    pub(crate) fn missing(&self) -> Option<MissingMount> {
        let mut expected = self.0.lock();
        let Expected { source, report } = expected.as_mut()?;

        let mounts = mount_table::list().ok()?;
        if mounts.iter().any(|mount| mount.source == *source) {
            report.failure = None;
            return None;
        }
        Some(report.clone())
    }
}

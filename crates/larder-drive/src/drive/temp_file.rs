//! Files without a name in the staging folder, for bytes that no restart needs. The system deletes such a
//! file when it is closed, also after a crash.

use crate::DriveSettings;
use larder_core::{Error, Result};
use rustix::fs::{MemfdFlags, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The folder for such files; `None` for anonymous memory.
pub(crate) type StagingDir = Option<Arc<PathBuf>>;

/// Returns the folder for the unnamed files of a drive with these settings, and creates it.
pub(crate) fn place(settings: &DriveSettings) -> StagingDir {
    let folder = match (&settings.staging, &settings.data) {
        (Some(staging), _) => staging.clone(),
        (None, Some(data)) => data.join("staging"),
        (None, None) => return None,
    };
    if let Err(error) = std::fs::create_dir_all(&folder) {
        tracing::warn!(%error, folder = %folder.display(), "creating the staging folder failed");
    }
    Some(Arc::new(folder))
}

/// Creates a file without a name.
///
/// # Errors
/// `NoSpace` and other errors of the disk.
pub(crate) fn create(place: &StagingDir) -> Result<File> {
    let made = match place {
        None => rustix::fs::memfd_create("larder-staging", MemfdFlags::CLOEXEC),
        Some(folder) => {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            match rustix::fs::open(folder.as_path(), flags, Mode::from_raw_mode(0o600)) {
                // Some file systems lack O_TMPFILE. Old kernels treat the call as an open of the folder.
                Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::NOENT) => return create_and_unlink(folder),
                made => made,
            }
        }
    };
    made.map(File::from).map_err(|errno| failed(errno.into()))
}

/// Returns the error of a call on such a file.
pub(crate) fn failed(error: std::io::Error) -> Error {
    Error::io("staging file", error)
}

fn create_and_unlink(folder: &Path) -> Result<File> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let path = folder.join(format!("{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed)));
    let file =
        File::options().read(true).write(true).create(true).truncate(true).open(&path).map_err(failed)?;
    std::fs::remove_file(&path).map_err(failed)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    #[test]
    fn unnamed_files_work_on_any_file_system() {
        let folder = tempfile::tempdir().expect("temporary folder was created");
        let file = create_and_unlink(folder.path()).expect("file was created");
        file.write_all_at(b"bytes", 7).expect("file is writable");
        assert_eq!(std::fs::read_dir(folder.path()).expect("folder is readable").count(), 0);
    }
}

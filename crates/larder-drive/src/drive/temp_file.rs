//! Anonymous temporary files in the staging folder, for data that need not survive a restart. The
//! kernel deletes such a file when it is closed, even after a crash.

use crate::DriveSettings;
use larder_core::{Error, Result};
use rustix::fs::{MemfdFlags, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The folder for temporary files, or `None` to keep them in anonymous memory.
pub(crate) type StagingDir = Option<Arc<PathBuf>>;

/// Returns the staging folder of a drive with these settings, creating the folder if necessary.
pub(crate) fn staging_dir(settings: &DriveSettings) -> StagingDir {
    let folder = match (&settings.staging_dir, &settings.data_dir) {
        (Some(staging), _) => staging.clone(),
        (None, Some(data)) => data.join("staging"),
        (None, None) => return None,
    };
    if let Err(error) = std::fs::create_dir_all(&folder) {
        tracing::warn!(%error, folder = %folder.display(), "failed to create the staging folder");
    }
    Some(Arc::new(folder))
}

/// Creates a file without a name.
///
/// # Errors
/// `NoSpace` and other errors of the disk.
pub(crate) fn create(staging_dir: &StagingDir) -> Result<File> {
    let result = match staging_dir {
        None => rustix::fs::memfd_create("larder-staging", MemfdFlags::CLOEXEC),
        Some(folder) => {
            let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
            match rustix::fs::open(folder.as_path(), flags, Mode::from_raw_mode(0o600)) {
                // Some file systems lack O_TMPFILE. Old kernels treat the call as an open of the
                // folder.
                Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::NOENT) => {
                    return create_and_unlink(folder);
                }
                result => result,
            }
        }
    };
    result
        .map(File::from)
        .map_err(|errno| staging_error(errno.into()))
}

/// Wraps an I/O error from a staging file.
pub(crate) fn staging_error(error: std::io::Error) -> Error {
    Error::io("staging file", error)
}

fn create_and_unlink(folder: &Path) -> Result<File> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let path = folder.join(format!(
        "{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    ));
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(&path)
        .map_err(staging_error)?;
    std::fs::remove_file(&path).map_err(staging_error)?;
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
        assert_eq!(
            std::fs::read_dir(folder.path())
                .expect("folder is readable")
                .count(),
            0
        );
    }
}

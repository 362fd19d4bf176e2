//! Identifies the process behind a read. The lookup happens only when data must be fetched, so
//! local reads pay nothing for it.

use larder_policy::tree_prefetch::MAX_DETECTION_BYTES;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

/// Programs that read whole trees and for which nothing should be fetched: builders of file name
/// databases, desktop search indexers and thumbnailers.
pub const INDEXERS: [&str; 17] = [
    "updatedb",
    "updatedb.mlocate",
    "updatedb.plocate",
    "plocate",
    "tracker-miner-f",
    "tracker-miner-fs",
    "tracker-miner-fs-3",
    "tracker-extract",
    "tracker-extract-3",
    "localsearch",
    "localsearch-3",
    "localsearch-extractor-3",
    "baloo_file",
    "baloo_file_extractor",
    "baloo_filemetadata_temp_extractor",
    "recollindex",
    THUMBNAILERS,
];
/// Stands for all thumbnailers in a list of programs.
const THUMBNAILERS: &str = "thumbnailers";
/// Length to which the kernel truncates a process name. Source: TASK_COMM_LEN of proc_pid_comm(5),
/// without its NUL.
const MAX_NAME_BYTES: usize = 15;

/// A process that is reading a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadingProcess {
    /// The process id.
    pub pid: u32,
    /// The process name that the kernel reports.
    pub name: String,
    /// The file name of its executable, if it can be determined.
    pub executable: Option<String>,
    /// True if the process is opening a file to generate a thumbnail for the desktop.
    pub is_thumbnailer: bool,
}

impl ReadingProcess {
    /// Returns true if the process's name, which may be truncated, or the name of its executable is
    /// one of `names`. A thumbnailer also has the name [`THUMBNAILERS`].
    pub(super) fn is_one_of(&self, names: &[String]) -> bool {
        let matches_truncated =
            |name: &str| name.as_bytes().get(..MAX_NAME_BYTES) == Some(self.name.as_bytes());
        names.iter().any(|name| {
            *name == self.name
                || matches_truncated(name)
                || self.executable.as_ref() == Some(name)
                || (self.is_thumbnailer && name == THUMBNAILERS)
        })
    }
}

/// Looks up process information for reading threads.
pub trait ProcessLookup: Sync {
    /// Returns the process of a thread, if it is known.
    fn process(&self, thread: u32) -> Option<ReadingProcess>;

    /// Returns true if a process has definitely exited or is being killed, and so needs no more
    /// data.
    fn has_exited(&self, pid: u32) -> bool;
}

/// Why a file is read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Intent {
    /// Larder itself needs the content.
    #[default]
    Internal,
    /// An application uses the file.
    Use,
    /// An application says that it only inspects the file, for example to detect its type.
    Inspect,
}

/// Identifies who is reading. The default is an unknown process.
#[derive(Clone, Copy, Default)]
pub struct ReadContext {
    thread: Option<(u32, &'static dyn ProcessLookup)>,
    /// When the reader opened the file, if it reads through a mount.
    pub(super) opened_at: Option<Instant>,
    pub(super) intent: Intent,
}

impl ReadContext {
    /// Creates the context for a read by `thread`, which is 0 for reads initiated by the kernel.
    pub fn new(thread: u32, lookup: &'static dyn ProcessLookup) -> Self {
        Self {
            thread: (thread > 0).then_some((thread, lookup)),
            opened_at: None,
            intent: Intent::Use,
        }
    }

    /// Returns the context for reads that do not count as using the file, as with `O_NOATIME`.
    pub fn inspecting(self) -> Self {
        Self {
            intent: Intent::Inspect,
            ..self
        }
    }

    /// Returns true if a read of `range` looks like the one with which GLib detects a file's type.
    pub(crate) fn is_type_detection(self, range: &Range<u64>) -> bool {
        self.intent == Intent::Inspect && range.start == 0 && range.end <= MAX_DETECTION_BYTES
    }

    /// Returns the context for reading a file that has been open since `opened_at`.
    pub(crate) fn open_since(self, opened_at: Instant) -> Self {
        Self {
            opened_at: Some(opened_at),
            ..self
        }
    }

    /// Returns the process that reads, if it is known.
    pub(super) fn process(self) -> Option<Arc<ReadingProcess>> {
        let (thread, lookup) = self.thread?;
        lookup.process(thread).map(Arc::new)
    }

    /// Returns true if `program`, the reader in this context, has exited or is being killed.
    pub(super) fn has_exited(self, program: &ReadingProcess) -> bool {
        self.thread
            .is_some_and(|(_, lookup)| lookup.has_exited(program.pid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_by_truncated_name_full_name_or_executable() {
        let names = ["updatedb", "tracker-miner-fs-3"].map(str::to_owned);
        let process = |name: &str, file: Option<&str>| ReadingProcess {
            pid: 1,
            name: name.to_owned(),
            executable: file.map(str::to_owned),
            is_thumbnailer: false,
        };
        for indexer in [
            process("updatedb", None),
            process("tracker-miner-f", None),
            process("main", Some("tracker-miner-fs-3")),
        ] {
            assert!(indexer.is_one_of(&names), "{indexer:?}");
        }
        for other in [
            process("update", None),
            process("tracker-miner", Some("cat")),
            process("", None),
        ] {
            assert!(!other.is_one_of(&names), "{other:?}");
        }
    }
}

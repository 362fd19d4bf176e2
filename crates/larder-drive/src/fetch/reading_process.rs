//! Identifies the process that reads. It does so only when bytes have to be fetched, so reads of local chunks
//! cost nothing extra.

use std::sync::Arc;

/// Programs that read whole trees and for which nothing should be fetched: builders of file name databases,
/// desktop search indexers and thumbnailers.
pub const INDEXERS: [&str; 24] = [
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
    "recollindex",
    "gdk-pixbuf-thumbnailer",
    "totem-video-thumbnailer",
    "ffmpegthumbnailer",
    "evince-thumbnailer",
    "papers-thumbnailer",
    "glycin-thumbnailer",
    "gnome-thumbnail-font",
    "tumblerd",
    "thumbnail.so",
];
/// Length to which the kernel truncates a process name. Source: TASK_COMM_LEN of proc_pid_comm(5), without
/// its NUL.
const NAME_BYTES: usize = 15;

/// A process that reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The process id.
    pub pid: u32,
    /// The process name that the kernel reports.
    pub name: String,
    /// The file name of its executable, if it can be determined.
    pub file: Option<String>,
}

impl Program {
    /// Returns true if its name, possibly truncated, or its executable is one of `names`.
    pub(super) fn is_one_of(&self, names: &[String]) -> bool {
        let cut = |name: &str| name.as_bytes().get(..NAME_BYTES) == Some(self.name.as_bytes());
        names.iter().any(|name| *name == self.name || cut(name) || self.file.as_ref() == Some(name))
    }
}

/// Looks up the threads that read.
pub trait Threads: Sync {
    /// Returns the process of a thread, if it is known.
    fn program(&self, thread: u32) -> Option<Program>;

    /// Returns true if a process has certainly ended or is being killed, so that it needs no data any more.
    fn has_ended(&self, process: u32) -> bool;
}

/// The process for which something is read, by default an unknown one.
#[derive(Clone, Copy, Default)]
pub struct ReadContext {
    thread: Option<(u32, &'static dyn Threads)>,
}

impl ReadContext {
    /// Returns the context of a read by `thread`; 0 if the kernel reads on its own.
    pub fn new(thread: u32, threads: &'static dyn Threads) -> Self {
        Self { thread: (thread > 0).then_some((thread, threads)) }
    }

    /// Returns the process that reads, if it is known.
    pub(super) fn program(self) -> Option<Arc<Program>> {
        let (thread, threads) = self.thread?;
        threads.program(thread).map(Arc::new)
    }

    /// Returns true if `program`, which read in this context, needs no data any more.
    pub(super) fn has_ended(self, program: &Program) -> bool {
        self.thread.is_some_and(|(_, threads)| threads.has_ended(program.pid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_match_by_truncated_or_full_name_or_by_file() {
        let names = ["updatedb", "tracker-miner-fs-3"].map(str::to_owned);
        let program = |name: &str, file: Option<&str>| Program {
            pid: 1,
            name: name.to_owned(),
            file: file.map(str::to_owned),
        };
        for known in [
            program("updatedb", None),
            program("tracker-miner-f", None),
            program("main", Some("tracker-miner-fs-3")),
        ] {
            assert!(known.is_one_of(&names), "{known:?}");
        }
        for other in [program("update", None), program("tracker-miner", Some("cat")), program("", None)] {
            assert!(!other.is_one_of(&names), "{other:?}");
        }
    }
}

//! Tracks what each program downloads by reading files, and holds its reads while the user has
//! paused that download.
//!
//! A pause applies to the programs that are downloading at that moment or have the file open, and
//! ends when they exit. A program that opens the file later is not affected, so a forgotten pause
//! never makes it hang. A held read has no job in the planner, and no deadline.

use super::paused_paths::PausedPaths;
use super::readers::{PendingRead, Reader};
use super::reading_process::{ReadContext, ReadingProcess};
use super::{FetchState, Fetcher};
use larder_core::{NodeId, name};
use larder_policy::{Speed, Tick};
use larder_store::Catalog;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A program still counts as downloading for this long after its last chunk, because it processes
/// the data between its reads.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of programs that are remembered, in addition to the paused ones.
const MAX_PROGRAMS: usize = 256;
/// The number of files at which [`Download::file_count`] stops counting.
const MAX_COUNTED_FILES: usize = 1000;

/// The files that one program is downloading by reading them.
#[derive(Clone, Debug)]
pub struct Download {
    /// The program.
    pub process: Arc<ReadingProcess>,
    /// The files that the program is reading, the most relevant first. Never empty.
    pub files: Vec<NodeId>,
    /// True if the user has paused the download.
    pub is_paused: bool,
    /// The mean speed over the last ten seconds, or 0 during a pause.
    pub speed_bytes_per_s: u64,
    /// All bytes that this process has downloaded so far, in any file.
    pub received_bytes: u64,
    /// The number of files that those bytes belong to, up to 1,000.
    pub file_count: usize,
}

/// The programs that have downloaded something, by process id.
#[derive(Default)]
pub(super) struct Downloads(HashMap<u32, Program>);

struct Program {
    process: Arc<ReadingProcess>,
    context: ReadContext,
    last_file: NodeId,
    last_active: Tick,
    speed: Speed,
    received_bytes: u64,
    counted_files: HashSet<NodeId>,
    /// The files and folders in which the program's reads are held.
    paused_roots: Vec<NodeId>,
    held_reads: Vec<PendingRead>,
}

impl Program {
    fn is_paused(&self) -> bool {
        !self.paused_roots.is_empty()
    }
}

impl Downloads {
    /// Records that `bytes` have arrived for `reader`, or with 0, that it has started to wait.
    pub(super) fn record(&mut self, reader: &Reader, bytes: u64, now: Tick) {
        let Some(process) = &reader.process else {
            return;
        };
        let is_known = self
            .0
            .get(&process.pid)
            .is_some_and(|known| known.process == *process || known.is_paused());
        if !is_known {
            self.make_room();
            let program = Program {
                process: process.clone(),
                context: reader.context,
                last_file: reader.file,
                last_active: now,
                speed: Speed::default(),
                received_bytes: 0,
                counted_files: HashSet::new(),
                paused_roots: Vec::new(),
                held_reads: Vec::new(),
            };
            self.0.insert(process.pid, program);
        }

        let program = self.0.get_mut(&process.pid).expect("the program is known");
        program.last_file = reader.file;
        program.last_active = now;
        program.speed.record(now, bytes);
        program.received_bytes += bytes;
        if program.counted_files.len() < MAX_COUNTED_FILES {
            program.counted_files.insert(reader.file);
        }
    }

    /// Forgets the program that has been idle for longest, if there are too many.
    fn make_room(&mut self) {
        if self.0.len() < MAX_PROGRAMS {
            return;
        }
        let running = self.0.iter().filter(|(_, program)| !program.is_paused());
        let oldest = running.min_by_key(|(_, program)| program.last_active);
        if let Some(pid) = oldest.map(|(pid, _)| *pid) {
            self.0.remove(&pid);
        }
    }

    /// Returns true if any download of the program behind `reader` is paused.
    pub(super) fn is_paused(&self, reader: &Reader) -> bool {
        let program = reader.pid().and_then(|pid| self.0.get(&pid));
        program.is_some_and(Program::is_paused)
    }

    /// Keeps a read until its program is resumed. The program must be [paused](Self::is_paused).
    pub(super) fn hold(&mut self, read: PendingRead) {
        let program = read.reader.pid().and_then(|pid| self.0.get_mut(&pid));
        let program = program.expect("the program is paused");
        program.held_reads.push(read);
    }

    /// Returns the paused programs, each with the context of one of its reads.
    pub(super) fn paused_processes(
        &self,
    ) -> impl Iterator<Item = (Arc<ReadingProcess>, ReadContext)> {
        let paused = self.0.values().filter(|program| program.is_paused());
        paused.map(|program| (program.process.clone(), program.context))
    }

    /// Returns the files and folders in which the reads of a program are held.
    pub(super) fn paused_roots(&self) -> Vec<NodeId> {
        let roots = self.0.values().flat_map(|program| &program.paused_roots);
        roots.copied().collect()
    }

    /// Ends the pause of the selected programs, and returns their held reads.
    pub(super) fn release(
        &mut self,
        is_selected: impl Fn(&ReadingProcess) -> bool,
    ) -> Vec<PendingRead> {
        let mut reads = Vec::new();
        for program in self.0.values_mut() {
            if is_selected(&program.process) {
                program.paused_roots.clear();
                reads.append(&mut program.held_reads);
            }
        }
        reads
    }
}

impl Fetcher {
    /// Returns the running and paused downloads at or below `root`, the largest first.
    pub fn downloads(&self, root: NodeId) -> Vec<Download> {
        let shared = &*self.shared;
        let mut downloads = Vec::new();
        for (mut download, context) in shared.unfinished_downloads() {
            download.files.retain(|file| shared.is_within(*file, root));
            if !download.files.is_empty() && !context.has_exited(&download.process) {
                downloads.push(download);
            }
        }

        downloads.sort_by_key(|download| std::cmp::Reverse(download.received_bytes));
        downloads
    }

    /// Holds the later reads of the files at or below `root` that are open now, until `root` is
    /// resumed. For example, a player reads nothing while its buffer is full.
    pub fn hold_open_files(&self, root: NodeId) {
        let paused_since = &mut self.shared.scheduler.lock().paused_since;
        if paused_since.len() < PausedPaths::MAX_LEN || root == NodeId::ROOT {
            paused_since.insert(root, Instant::now());
        }
    }

    /// Returns true if the reads of `file` by the reader in `context` wait for a resume.
    pub(crate) fn holds_reads(&self, file: NodeId, context: ReadContext) -> bool {
        let Ok(process) = self.shared.permitted_reader(context) else {
            return false;
        };
        self.shared.apply_pauses(&Reader {
            file,
            context,
            process,
        })
    }

    /// Holds the reads at or below `root` of the programs that are downloading there. Returns one
    /// file for each of these programs.
    pub(super) fn pause_downloads(&self, root: NodeId) -> Vec<NodeId> {
        let shared = &*self.shared;
        let downloads = self.downloads(root);

        let mut scheduler = shared.scheduler.lock();
        // After a shutdown, nothing would release the reads.
        if scheduler.is_shut_down {
            return Vec::new();
        }

        let mut paused_files = Vec::new();
        for Download { process, files, .. } in downloads {
            let Some(program) = scheduler.downloads.0.get_mut(&process.pid) else {
                continue;
            };
            if !program.paused_roots.contains(&root) {
                program.paused_roots.push(root);
            }
            paused_files.push(files[0]);

            let is_own = |reader: &Reader| reader.pid() == Some(process.pid);
            let is_paused = |reader: &Reader| is_own(reader) && files.contains(&reader.file);
            let (reads, mut events) = scheduler.readers.interrupt(is_paused);
            events.extend(scheduler.prefetches.cancel(is_own));
            for read in reads {
                scheduler.downloads.hold(read);
            }
            for event in events {
                scheduler.dispatch(shared.now(), event);
            }
        }

        shared.pump(&mut scheduler);
        paused_files
    }

    /// Resumes the programs that have a paused download at or below `root`. Returns one file for
    /// each of these programs.
    pub(super) fn resume_downloads(&self, root: NodeId) -> Vec<NodeId> {
        let shared = &*self.shared;
        let paused_since = shared.scheduler.lock().paused_since.clone();
        for id in paused_since.into_keys() {
            if shared.is_within(id, root) {
                shared.scheduler.lock().paused_since.remove(&id);
            }
        }

        let mut paused = self.downloads(root);
        paused.retain(|download| download.is_paused);
        let pids: Vec<u32> = paused.iter().map(|download| download.process.pid).collect();

        let mut scheduler = shared.scheduler.lock();
        let is_resumed = |process: &ReadingProcess| pids.contains(&process.pid);
        for read in scheduler.downloads.release(is_resumed) {
            shared.begin_read(&mut scheduler, read);
        }

        shared.pump(&mut scheduler);
        paused.iter().map(|download| download.files[0]).collect()
    }
}

impl FetchState {
    /// Returns the downloads that are paused, have a request under way, or have just received data.
    fn unfinished_downloads(&self) -> Vec<(Download, ReadContext)> {
        let scheduler = self.scheduler.lock();
        let now = self.now();

        let mut downloads = Vec::new();
        for (pid, program) in &scheduler.downloads.0 {
            let held_files = program.held_reads.iter().map(|read| read.reader.file);
            let mut files: Vec<NodeId> = held_files.collect();
            files.extend(scheduler.readers.files_of(*pid));
            let is_paused = program.is_paused();
            if files.is_empty() && !is_paused && now.since(program.last_active) >= LINGER {
                continue;
            }
            files.push(program.last_file);
            files.extend(&program.paused_roots);
            files.dedup();

            let speed_bytes_per_s = if is_paused {
                0
            } else {
                program.speed.bytes_per_s(now) as u64
            };
            let download = Download {
                process: program.process.clone(),
                files,
                is_paused,
                speed_bytes_per_s,
                received_bytes: program.received_bytes,
                file_count: program.counted_files.len(),
            };
            downloads.push((download, program.context));
        }
        downloads
    }

    /// Returns true if the user has paused this reader's file, or a folder above it. A program that
    /// was idle at that moment becomes paused now. The caller must not hold the scheduler lock,
    /// because this reads the catalog.
    pub(super) fn apply_pauses(&self, reader: &Reader) -> bool {
        let Some(process) = &reader.process else {
            return false;
        };
        let roots = match self.scheduler.lock().downloads.0.get(&process.pid) {
            Some(program) => program.paused_roots.clone(),
            None => Vec::new(),
        };
        if roots.iter().any(|root| self.is_within(reader.file, *root)) {
            return true;
        }

        let Some(root) = self.pause_since_open(reader) else {
            return false;
        };
        if reader.context.has_exited(process) {
            return false;
        }
        let mut scheduler = self.scheduler.lock();
        let now = self.now();
        let must_fail = scheduler.is_shut_down || now < scheduler.sleeps_until;
        if must_fail || !scheduler.paused_since.contains_key(&root) {
            return false;
        }

        scheduler.downloads.record(reader, 0, now);
        if let Some(program) = scheduler.downloads.0.get_mut(&process.pid) {
            program.paused_roots.push(root);
        }
        // This starts the timer that notices when the program exits.
        self.pump(&mut scheduler);
        true
    }

    /// Returns a node at or above the reader's file that was paused while the file was open. The
    /// caller must not hold the scheduler lock.
    pub(super) fn pause_since_open(&self, reader: &Reader) -> Option<NodeId> {
        let opened_at = reader.context.opened_at?;
        let paused_since = self.scheduler.lock().paused_since.clone();
        paused_since
            .into_iter()
            .find(|(root, since)| opened_at <= *since && self.is_within(reader.file, *root))
            .map(|(root, _)| root)
    }

    fn is_within(&self, file: NodeId, root: NodeId) -> bool {
        root == NodeId::ROOT || is_at_or_below(&*self.catalog, file, root)
    }
}

/// Returns true if a node is `root` or below it.
pub fn is_at_or_below(catalog: &dyn Catalog, id: NodeId, root: NodeId) -> bool {
    let mut ancestor = id;
    for _ in 0..=name::MAX_PATH_DEPTH {
        if ancestor == root {
            return true;
        }
        match catalog.node(ancestor) {
            Ok(node) if ancestor != NodeId::ROOT => ancestor = node.parent,
            _ => return false,
        }
    }
    false
}

//! Tells the documents that a person opens from the files that a program scans.
//!
//! Both may read the same few bytes of a file, but a person pauses between files. The remote files
//! that a program reads without a pause form a *series*. The files of a short series are documents.
//! A long series is a scan, except for the files that the program keeps open.

use crate::Tick;
use larder_core::NodeId;
use std::collections::VecDeque;
use std::time::Duration;

/// Larger files are not completed, so that a look at a film costs little.
pub const MAX_DOCUMENT_BYTES: u64 = 32 << 20;
/// A series ends once its program has needed nothing from the server for this long.
pub const PAUSE: Duration = Duration::from_millis(1500);
/// A series of more files is a scan. A few files may be a selection, or a database with its logs.
const MAX_DOCUMENTS_PER_SERIES: usize = 4;
/// The number of latest files that a series remembers.
const MAX_REMEMBERED_FILES: usize = 32;
/// Maximum number of programs that are tracked at a time.
const MAX_SERIES: usize = 64;

/// The unfinished series of all programs. `H` lets the caller tell whether a file is still open.
#[derive(Default)]
pub struct DocumentDetector<H> {
    series: Vec<Series<H>>,
}

struct Series<H> {
    /// The program's name, because a shell loop starts a new process for each file.
    program: String,
    files: VecDeque<SeriesFile<H>>,
    ends_at: Tick,
}

struct SeriesFile<H> {
    id: NodeId,
    handle: H,
    is_dismissed: bool,
}

impl<H> DocumentDetector<H> {
    /// Records that `program` has started to use a file that is not entirely on this device.
    pub fn record_use(&mut self, now: Tick, program: &str, id: NodeId, handle: H) {
        let position = self
            .series
            .iter()
            .position(|series| series.program == program);
        let mut files = match position {
            Some(position) => self.series.swap_remove(position).files,
            None if self.series.len() < MAX_SERIES => VecDeque::new(),
            None => return,
        };

        files.retain(|file| file.id != id);
        if files.len() == MAX_REMEMBERED_FILES {
            files.pop_front();
        }
        files.push_back(SeriesFile {
            id,
            handle,
            is_dismissed: false,
        });
        self.series.push(Series {
            program: program.to_owned(),
            files,
            ends_at: now.after(PAUSE),
        });
    }

    /// Records that a read of a file has waited until `now`. A slow line is not a pause.
    pub fn record_wait(&mut self, now: Tick, id: NodeId) {
        for series in &mut self.series {
            if series.files.iter().any(|file| file.id == id) {
                series.ends_at = now.after(PAUSE);
            }
        }
    }

    /// Keeps the selected files from becoming documents. They still count toward a scan.
    pub fn dismiss(&mut self, is_selected: impl Fn(NodeId) -> bool) {
        for file in self.series.iter_mut().flat_map(|series| &mut series.files) {
            file.is_dismissed |= is_selected(file.id);
        }
    }

    /// Returns when the next series ends.
    pub fn next_deadline(&self) -> Option<Tick> {
        self.series.iter().map(|series| series.ends_at).min()
    }

    /// Removes the series that have ended, and returns their documents.
    pub fn take_documents(&mut self, now: Tick, is_open: impl Fn(&H) -> bool) -> Vec<NodeId> {
        let mut documents = Vec::new();
        for series in self.series.extract_if(.., |series| series.ends_at <= now) {
            let is_scan = series.files.len() > MAX_DOCUMENTS_PER_SERIES;
            for file in series.files {
                if !file.is_dismissed && (!is_scan || is_open(&file.handle)) {
                    documents.push(file.id);
                }
            }
        }
        documents
    }
}

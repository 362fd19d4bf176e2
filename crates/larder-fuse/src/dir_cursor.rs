//! Open folders and their readdir cursors. A folder may have a million entries, and entries may be
//! added or removed during a listing.
//!
//! The kernel identifies a position in a listing by a numeric cookie, while the drive uses the
//! previous name. The cookie is a hash of that name, limited to 31 bits because 32-bit applications
//! fail on larger values. Each open folder remembers the names that it listed most recently. For an
//! older cookie, or one from a listing that the kernel cached through another handle, `listing`
//! scans the folder for the hash. Concurrent changes therefore never cause entries to be skipped.

use crate::errno::FuseResult;
use fuser::{FileAttr, FileType};
use larder_core::{Name, NodeId};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum number of names that an open folder remembers. The names of its last reply are always
/// remembered, even if there are more.
const MAX_REMEMBERED_NAMES: usize = 4096;
/// The cookies of `.` and `..`.
pub(crate) const DOT_COOKIES: [u64; 2] = [1, 2];
/// The lowest cookie for a regular name.
const FIRST_NAME_COOKIE: u64 = 3;
/// The largest cookie that a 32-bit application can handle.
const MAX_COOKIE: u64 = (1 << 31) - 1;

/// The open folders of a mount, by file handle.
#[derive(Default)]
pub(crate) struct OpenFolders {
    next_handle: AtomicU64,
    open: Mutex<HashMap<u64, Arc<Folder>>>,
}

pub(crate) struct Folder {
    pub(crate) id: NodeId,
    pub(crate) cursor: Mutex<DirCursor>,
}

impl OpenFolders {
    pub(crate) fn open(&self, id: NodeId) -> u64 {
        let fh = self.next_handle.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(
            fh,
            Arc::new(Folder {
                id,
                cursor: Mutex::default(),
            }),
        );
        fh
    }

    pub(crate) fn close(&self, fh: u64) {
        self.open.lock().remove(&fh);
    }

    pub(crate) fn find(&self, fh: u64) -> FuseResult<Arc<Folder>> {
        self.open
            .lock()
            .get(&fh)
            .cloned()
            .ok_or_else(|| fuser::Errno::EBADF.into())
    }
}

/// The names that an open folder listed most recently.
#[derive(Default)]
pub(crate) struct DirCursor {
    /// Cookies and names, newest last.
    names: VecDeque<(u64, Name)>,
    /// The number of names in the last reply.
    pub(crate) last_reply_len: usize,
}

/// Returns the cookie for the position after `name`.
pub(crate) fn cookie(name: &Name) -> u64 {
    // A 64-bit FNV-1a hash, whose two halves are then combined.
    let hash = name
        .as_bytes()
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    FIRST_NAME_COOKIE + (hash ^ (hash >> 32)) % (MAX_COOKIE - FIRST_NAME_COOKIE)
}

impl DirCursor {
    /// Returns the name for a cookie, if it was listed recently.
    pub(crate) fn find(&self, cookie: u64) -> Option<&Name> {
        self.names
            .iter()
            .rev()
            .find(|(listed, _)| *listed == cookie)
            .map(|(_, name)| name)
    }

    /// Records a reply with these `names`.
    pub(crate) fn record_reply(&mut self, names: Vec<Name>) {
        self.last_reply_len = names.len();
        self.names
            .extend(names.into_iter().map(|name| (cookie(&name), name)));
        let surplus = self
            .names
            .len()
            .saturating_sub(MAX_REMEMBERED_NAMES.max(self.last_reply_len));
        self.names.drain(..surplus);
    }
}

/// A readdir or readdirplus reply buffer.
pub(crate) trait DirectoryReply {
    /// Adds an entry. Returns true if the buffer is full and the entry was not added.
    fn add(&mut self, cookie: u64, name: &OsStr, kind: FileType, stat: &FileAttr) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    fn name(i: u64) -> Name {
        Name::new(format!("entry-{i:07}")).expect("the name is valid")
    }

    #[test]
    fn remembers_the_names_of_recent_replies() {
        let mut cursor = DirCursor::default();
        for reply in 0..200 {
            cursor.record_reply((reply * 50..(reply + 1) * 50).map(name).collect());
        }
        assert_eq!(cursor.names.len(), MAX_REMEMBERED_NAMES);
        for i in [9999, 9950, 9000] {
            assert_eq!(cursor.find(cookie(&name(i))), Some(&name(i)));
        }
        assert_eq!(cursor.find(cookie(&name(0))), None);
        cursor.record_reply((0..5000).map(name).collect());
        assert_eq!(
            cursor.find(cookie(&name(0))),
            Some(&name(0)),
            "the last reply is kept in full"
        );
    }

    #[test]
    fn cookies_fit_in_31_bits() {
        let cookies: HashSet<u64> = (0..20_000).map(|i| cookie(&name(i))).collect();
        assert!(
            cookies
                .iter()
                .all(|cookie| !DOT_COOKIES.contains(cookie) && (3..1 << 31).contains(cookie))
        );
        assert!(cookies.len() > 19_990, "{}", cookies.len());
    }
}

//! The files that make up an SQLite database.
//!
//! SQLite finds a database's *journals* by name, and cannot tell whether they belong to this
//! version of the database. Applying the journal of another version loses rows or corrupts the
//! database, so mounts and synced folders treat all these files as one unit.

use bytes::Bytes;
use larder_core::{ChunkId, LazyManifest, Location, Name, Node, Timestamp};

/// What each file adds to the name of the database: the database itself, its write-ahead log, its
/// rollback journal, and the index of the log.
const SUFFIXES: [&[u8]; FILE_COUNT] = [b"", b"-wal", b"-journal", b"-shm"];
/// The number of files that a database can have.
pub const FILE_COUNT: usize = 4;
/// The number of leading files that hold data. SQLite rebuilds the index from the log.
pub const DATA_FILE_COUNT: usize = 3;
/// The first bytes of every unencrypted database. Source: <https://sqlite.org/fileformat.html>.
pub const HEADER: &[u8; 16] = b"SQLite format 3\0";
/// The first bytes of a rollback journal that is in effect, even if its database is encrypted. At
/// other times, these bytes are zero. Source: section 3 of the same document.
pub const JOURNAL_MAGIC: [u8; 8] = [0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
/// The bytes that both magic numbers of a write-ahead log begin with. Source: section 4.1.
const LOG_MAGIC: [u8; 3] = [0x37, 0x7f, 0x06];
/// The size of a write-ahead log's header, which SQLite rewrites whenever it starts the log over.
/// Source: section 4.1.
pub(crate) const LOG_HEADER_BYTES: u64 = 32;

/// Returns true if a file that begins with `start` is a write-ahead log.
pub(crate) fn is_log(start: &[u8]) -> bool {
    start.starts_with(&LOG_MAGIC)
}

/// Returns true if SQLite may apply a journal that begins with `start` to its database.
pub fn is_live_journal(start: &[u8]) -> bool {
    start.starts_with(&JOURNAL_MAGIC) || is_log(start)
}

/// Returns true if a database with `mtime` was written after its live journal, which begins with
/// `start`. If the times are equal, SQLite's usual order decides: a rollback journal is written
/// before its database, and a log after it.
pub(crate) fn was_written_after(mtime: Timestamp, start: &[u8], journal_mtime: Timestamp) -> bool {
    if start.starts_with(&JOURNAL_MAGIC) {
        mtime >= journal_mtime
    } else {
        is_log(start) && mtime > journal_mtime
    }
}

/// Returns true if a file that begins with `start` cannot be a rollback journal. For example,
/// `travel-journal` may be a diary next to the unrelated file `travel`.
pub fn is_document(start: &[u8]) -> bool {
    let mut header = start.iter().take(JOURNAL_MAGIC.len());
    !start.starts_with(&JOURNAL_MAGIC) && header.any(|byte| *byte != 0)
}

/// Returns true if `name` has an extension that is common for databases.
pub fn has_usual_extension(name: &Name) -> bool {
    [".db", ".db3", ".sqlite", ".sqlite3"]
        .iter()
        .any(|extension| name.as_bytes().ends_with(extension.as_bytes()))
}

/// Given the name or path of a journal, returns the name or path of its database.
pub fn of_journal(journal: &[u8]) -> Option<&[u8]> {
    let mut suffixes = SUFFIXES[1..].iter();
    let database = suffixes.find_map(|suffix| journal.strip_suffix(*suffix))?;
    let has_name = !database.is_empty() && !database.ends_with(b"/");
    has_name.then_some(database)
}

/// Given the name or path of a database, returns those of all its files, starting with its own.
pub fn files(database: &[u8]) -> [Vec<u8>; FILE_COUNT] {
    SUFFIXES.map(|suffix| [database, suffix].concat())
}

/// Like [`files`], but for a location. Returns `None` if the name is too long to have journals.
pub fn locations((folder, name): &Location) -> Option<[Location; FILE_COUNT]> {
    let [database, log, journal, index] = files(name.as_bytes()).map(|name| Name::new(name).ok());
    Some([database?, log?, journal?, index?].map(|name| (*folder, name)))
}

/// Like [`of_journal`], but for a location.
pub fn location_of_journal((folder, name): &Location) -> Option<Location> {
    Some((*folder, Name::new(of_journal(name.as_bytes())?).ok()?))
}

/// Returns true if `file` starts with [`HEADER`]. Returns false if `read` lacks a necessary chunk.
pub fn has_header(file: &Node, read: impl Fn(&ChunkId) -> Option<Bytes>) -> bool {
    first_chunk(file, read).is_some_and(|chunk| chunk.starts_with(HEADER))
}

/// Returns the first chunk of `file`, unless the file is empty or `read` lacks a necessary chunk.
pub fn first_chunk(file: &Node, read: impl Fn(&ChunkId) -> Option<Bytes>) -> Option<Bytes> {
    let root = file.manifest_root().filter(|root| root.size_bytes > 0)?;
    let mut manifest = LazyManifest::new(root).ok()?;
    for _ in 0..root.depth {
        manifest.expand_pages(&(0..1), |page| Ok(read(page))).ok()?;
    }
    let id = manifest.locate(0).next()?.chunk()?;
    read(&id)
}

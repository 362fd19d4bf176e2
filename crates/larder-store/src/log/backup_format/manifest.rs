//! What a copy contains, and the names of its objects. All numbers in names have 8 hexadecimal digits.
//!
//! | name | content |
//! |---|---|
//! | `owner/<generation>` | who continues the copy |
//! | `asked/<generation>`, `taken/<generation>` | decide who gets that generation |
//! | `state/<generation>/<number>` | an [`Entry`]; the numbers of a generation count up from 0 |
//! | `newest/<generation>` | the number of a recent [`Entry::State`]; readers count up from it |
//! | `log/<generation>/<segment>/<from>-<to>` | a piece: these bytes of a segment |
//! | `head/<generation>/<segment>` | a segment without its long payloads |
//! | `file/<generation>/<number>` | a file of the index, or another one of the data directory |
//!
//! Except for pieces, each object is a version byte and a Zstandard frame with a file, or a value in
//! postcard.

use super::sealed::damaged;
use crate::log::format::position::LogPosition;
use larder_core::{Error, Result, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

const VERSION: u8 = 1;
/// The level of Zstandard. See [`crate::log::codec`].
const LEVEL: i32 = 1;

/// An object in the row of states.
#[derive(Serialize, Deserialize)]
pub(crate) enum Entry {
    /// All that the copy contains.
    State(Box<CopyState>),
    /// The next few bytes of the last segment. This takes one request, and does not grow with the drive.
    Addition { time: Timestamp, end: EndMark, bytes: Vec<u8> },
}

/// All that a copy contains at one time.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CopyState {
    /// The entries that make up this state.
    pub entries: Entries,
    /// The time of the last of them.
    pub time: Timestamp,
    pub store_id: [u8; 16],
    /// The end of the log. Everything before it is in `segments` or `added`.
    pub end: EndMark,
    pub segments: BTreeMap<u32, CopiedSegment>,
    /// The bytes of the last segment that follow its pieces.
    pub added: Vec<u8>,
    /// `None` until the copy is complete for the first time.
    pub index: Option<CopiedIndex>,
    /// Other files of the data directory.
    pub files: Vec<CopiedFile>,
    /// The objects that only earlier states need, in the order in which they left.
    pub leavers: Vec<Leaver>,
    /// The time at which the last deletion of leavers began.
    pub pruned: Timestamp,
}

/// An [`Entry::State`] and the additions after it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entries {
    /// 0 if there is no state yet.
    pub generation: u32,
    pub first: u32,
    pub last: u32,
    /// The time of the first one.
    pub began: Timestamp,
}

/// A position between two records, with a hash of the bytes before it. It shows whether a log is the one that
/// was copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndMark {
    pub position: LogPosition,
    pub hash: [u8; 32],
}

/// The objects of a segment.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CopiedSegment {
    /// Each begins where the one before it ends.
    pub pieces: Vec<Piece>,
    /// The generation and the length of its head. Without one, the pieces serve as the head.
    pub head: Option<(u32, u64)>,
    /// True if a later segment is in the copy, too. Then this one may be evicted.
    pub is_finished: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub generation: u32,
    /// The offset in the segment after its last byte.
    pub end: u32,
}

/// The content of a head: offsets in the segment, each with the bytes there.
pub(crate) type Head = Vec<(u32, Vec<u8>)>;

/// The index as it was at a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedIndex {
    pub superblock: Vec<u8>,
    pub complete_to: LogPosition,
    pub time: Timestamp,
    pub files: Vec<CopiedFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopiedFile {
    /// Its name in the folder of the index, or in the data directory.
    pub name: String,
    /// See [`crate::log::index::checksum_of`].
    pub checksum: u128,
    pub object: String,
    /// The length of the object.
    pub bytes: u64,
}

/// Objects that may be deleted some time after they left.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Leaver {
    pub time: Timestamp,
    pub bytes: u64,
    pub what: LeaverObjects,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaverObjects {
    Entries(Entries),
    Object(String),
}

impl CopyState {
    /// Returns what identifies this state, whatever additions it has.
    pub(crate) fn id(&self) -> (u32, u32) {
        (self.entries.generation, self.entries.first)
    }

    /// Returns the number of the first segment that is not finished. Earlier ones may have holes.
    pub(crate) fn finished_before(&self) -> u32 {
        let finished = self.segments.iter().rev().find(|(_, segment)| segment.is_finished);
        finished.map_or(0, |(number, _)| number + 1)
    }

    /// Returns the name and the length of each object that this state needs, without its own entries.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (String, u64)> {
        let log = self.segments.iter().flat_map(|(number, segment)| segment.objects(*number));
        log.chain(self.all_files().map(|file| (file.object.clone(), file.bytes)))
    }

    /// Returns the total length of [`CopyState::objects`].
    pub(crate) fn bytes(&self) -> u64 {
        let heads = self.segments.values().filter_map(|segment| segment.head).map(|(_, bytes)| bytes);
        let log = self.segments.values().map(|segment| u64::from(segment.len()));
        log.chain(heads).chain(self.all_files().map(|file| file.bytes)).sum()
    }

    /// Returns the total length of the leavers.
    pub(crate) fn leaver_bytes(&self) -> u64 {
        self.leavers.iter().map(|leaver| leaver.bytes).sum()
    }

    /// Returns the entries of the earlier states that can still be read, oldest first.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = Entries> {
        self.leavers.iter().filter_map(|leaver| match leaver.what {
            LeaverObjects::Entries(entries) => Some(entries),
            LeaverObjects::Object(_) => None,
        })
    }

    /// Makes this the next [`Entry::State`] of `generation`. Its former entries leave, and then the objects
    /// in `left`, each with its length: a state is deleted before what it needs.
    pub(crate) fn advance(&mut self, generation: u32, time: Timestamp, left: Vec<(String, u64)>) {
        let former = self.entries;
        if former.generation > 0 {
            self.leavers.push(Leaver { time, bytes: 0, what: LeaverObjects::Entries(former) });
        }
        let left =
            left.into_iter().map(|(name, bytes)| Leaver { time, bytes, what: LeaverObjects::Object(name) });
        self.leavers.extend(left);
        let first = if former.generation == generation { former.last + 1 } else { 0 };
        self.entries = Entries { generation, first, last: first, began: time };
        self.time = time;
    }

    /// Applies the next [`Entry::Addition`].
    pub(crate) fn add(&mut self, time: Timestamp, end: EndMark, bytes: &[u8]) {
        self.entries.last += 1;
        self.time = time;
        self.end = end;
        self.added.extend_from_slice(bytes);
    }

    fn all_files(&self) -> impl Iterator<Item = &CopiedFile> {
        self.index.iter().flat_map(|index| &index.files).chain(&self.files)
    }
}

impl CopiedSegment {
    /// Returns the length of its pieces in bytes.
    pub(crate) fn len(&self) -> u32 {
        self.pieces.last().map_or(0, |piece| piece.end)
    }

    /// Returns the name and the range of each piece of segment `number`.
    pub(crate) fn named_pieces(&self, number: u32) -> impl Iterator<Item = (String, Range<u32>)> {
        self.pieces.iter().scan(0, move |start, piece| {
            let range = std::mem::replace(start, piece.end)..piece.end;
            Some((piece_name(piece.generation, number, &range), range))
        })
    }

    /// Returns the name and the length of each object of segment `number`.
    pub(crate) fn objects(&self, number: u32) -> impl Iterator<Item = (String, u64)> {
        let head = self.head.map(|(generation, bytes)| (head_name(generation, number), bytes));
        self.named_pieces(number).map(|(name, range)| (name, range.len() as u64)).chain(head)
    }
}

impl Leaver {
    /// Returns the names of its objects.
    pub(crate) fn names(&self) -> Vec<String> {
        match &self.what {
            LeaverObjects::Entries(Entries { generation, first, last, .. }) => {
                (*first..=*last).map(|number| entry_name(*generation, number)).collect()
            }
            LeaverObjects::Object(name) => vec![name.clone()],
        }
    }
}

pub(crate) fn entry_name(generation: u32, number: u32) -> String {
    format!("state/{generation:08x}/{number:08x}")
}

pub(crate) fn piece_name(generation: u32, segment: u32, range: &Range<u32>) -> String {
    format!("log/{generation:08x}/{segment:08x}/{:08x}-{:08x}", range.start, range.end)
}

pub(crate) fn head_name(generation: u32, segment: u32) -> String {
    format!("head/{generation:08x}/{segment:08x}")
}

pub(crate) fn file_name(generation: u32, number: u32) -> String {
    format!("file/{generation:08x}/{number:08x}")
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    pack(&postcard::to_stdvec(value).expect("these values have a length"))
}

/// Decodes the content of the object `name`, which was authenticated.
///
/// # Errors
/// `Unsupported` if a later program wrote it, and `Corrupt`.
pub(crate) fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T> {
    postcard::from_bytes(&unpack(name, bytes)?).map_err(|e| damaged(name).with_source(e))
}

/// Does the same as [`encode`] for the content of a file.
pub(crate) fn pack(plain: &[u8]) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    zstd::stream::copy_encode(plain, &mut bytes, LEVEL).expect("memory takes every write");
    bytes
}

/// Does the same as [`decode`] for the content of a file.
pub(crate) fn unpack(name: &str, bytes: &[u8]) -> Result<Vec<u8>> {
    match bytes.split_first() {
        Some((&VERSION, packed)) => zstd::decode_all(packed).map_err(|e| damaged(name).with_source(e)),
        _ => Err(Error::unsupported("the copy was written by a later version of Larder: install that one")),
    }
}

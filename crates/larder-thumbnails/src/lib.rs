//! Thumbnails: small pictures of files, for lists and walls of photos.
//!
//! Decoders of pictures are large, and their input comes from anyone who may add a file. So a process of its
//! own runs them, which can reach neither files nor the network, and has little memory and time. `confined`
//! takes these rights away, and `picture` decodes. `process` starts it, and `painter` is what it does.
//! `program` asks installed programs for a picture of a film, of music or of a document.
//!
//! [`Thumbnails`] makes a thumbnail when someone asks for it, and stores it under the name of the content.
//! All of them can be made again, so they are in no backup, and `shelf` drops those that were not used for
//! longest.
//!
//! See `docs/decisions/0486-pictures-are-decoded-without-rights.md`.

#![warn(unreachable_pub)]

mod confined;
mod painter;
mod picture;
mod process;
mod program;
mod shelf;

pub use painter::painter;

use bytes::Bytes;
use larder_core::{Result, hex, stop};
use parking_lot::{Condvar, Mutex};
use program::Program;
use shelf::Shelf;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The longest content that is decoded, in bytes. The process has memory for it, and for its pixels.
const CONTENT_MAX_BYTES: u64 = 64 << 20;
/// The interval at which a request that waits for a processor checks that its client is still there.
const STOP_CHECK: Duration = Duration::from_millis(200);

/// The longest side of a thumbnail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Edge {
    /// 64 pixels, for a row of a list.
    Row = 64,
    /// 256 pixels, for a wall of photos.
    Wall = 256,
    /// 1024 pixels, for a whole page.
    Page = 1024,
}

impl Edge {
    const ALL: [Edge; 3] = [Edge::Row, Edge::Wall, Edge::Page];

    /// Returns the edge with this number of pixels.
    pub fn from_pixels(pixels: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|edge| edge.pixels() == pixels)
    }

    /// Returns the smallest edge of at least this number of pixels, or the largest.
    pub fn covering(pixels: u32) -> Self {
        Self::ALL.into_iter().find(|edge| edge.pixels() >= pixels).unwrap_or(Edge::Page)
    }

    /// Returns the number of pixels.
    pub fn pixels(self) -> u32 {
        self as u32
    }
}

/// Encrypts what is stored: the content of an encrypted drive must not be readable in its thumbnails.
pub trait ThumbnailCipher: Send + Sync {
    /// Seals `plain` under `name`.
    fn seal(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>>;

    /// Returns what was sealed under `name`, or `None` for anything else.
    ///
    /// # Errors
    /// Same as [`ThumbnailCipher::seal`].
    fn open(&self, name: &str, sealed: Vec<u8>) -> Result<Option<Vec<u8>>>;
}

/// A content of which a thumbnail is wanted.
pub trait Content {
    /// Names the content: equal for equal ones only.
    fn digest(&self) -> [u8; 16];

    /// Returns the length in bytes.
    fn size_bytes(&self) -> u64;

    /// Returns some bytes from `offset` on, at least one before the end.
    fn read(&self, offset: u64) -> Result<Bytes>;
}

/// Makes and stores thumbnails.
pub struct Thumbnails {
    shelf: Shelf,
    cipher: Box<dyn ThumbnailCipher>,
    /// The number of processors that decode nothing.
    free: Mutex<usize>,
    freed: Condvar,
}

impl fmt::Debug for Thumbnails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Thumbnails").finish_non_exhaustive()
    }
}

impl Thumbnails {
    /// Stores thumbnails in `folder`, which is created when the first one is there.
    pub fn new(folder: PathBuf, cipher: Box<dyn ThumbnailCipher>) -> Self {
        let free = std::thread::available_parallelism().map_or(1, usize::from);
        Self { shelf: Shelf::new(folder), cipher, free: Mutex::new(free), freed: Condvar::new() }
    }

    /// Returns a thumbnail as JPEG or, for a picture with transparent parts, as PNG. Returns `None` if the
    /// content is not a picture that can be decoded, or too large. Blocks for up to a minute on a busy
    /// machine.
    ///
    /// # Errors
    /// Errors of reading the content; those of [`larder_core::stop::check`].
    pub fn get(&self, content: &dyn Content, edge: Edge) -> Result<Option<Vec<u8>>> {
        let name = format!("{}-{}", hex::digits(&content.digest()), edge.pixels());
        if let Some(sealed) = self.shelf.read(&name)
            && let Some(known) = self.cipher.open(&name, sealed)?
        {
            return Ok(Some(known).filter(|known| !known.is_empty()));
        }
        let start = content.read(0)?;
        let is_picture = picture::is_known(&start) && content.size_bytes() <= CONTENT_MAX_BYTES;
        let program = Program::for_content(&start);
        if !is_picture && program.is_none() {
            return Ok(None);
        }
        let made = {
            let _processor = self.processor()?;
            match program.map(|program| program.picture(content)).transpose()? {
                None => process::paint(edge, |input| process::send(content, input))?,
                Some(Some(picture)) => process::paint(edge, |input| process::write(&picture, input))?,
                Some(None) => None,
            }
        };
        // An empty one says that there is none, so that a damaged picture costs one attempt.
        let sealed = self.cipher.seal(&name, made.as_deref().unwrap_or_default())?;
        self.shelf.write(&name, &sealed);
        Ok(made)
    }

    /// Waits for a free processor.
    fn processor(&self) -> Result<HeldProcessor<'_>> {
        let mut free = self.free.lock();
        while *free == 0 {
            self.freed.wait_for(&mut free, STOP_CHECK);
            stop::check()?;
        }
        *free -= 1;
        Ok(HeldProcessor(self))
    }
}

/// A processor that decodes one picture.
struct HeldProcessor<'a>(&'a Thumbnails);

impl Drop for HeldProcessor<'_> {
    fn drop(&mut self) {
        *self.0.free.lock() += 1;
        self.0.freed.notify_one();
    }
}

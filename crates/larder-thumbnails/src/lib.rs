//! Generates and caches thumbnails for file listings and photo galleries.
//!
//! Start with [`Thumbnails`], which generates a thumbnail of a [`ThumbnailSource`] on demand in one
//! of the sizes in [`ThumbnailSize`], and caches it under its [`ThumbnailKey`]. Thumbnails can
//! always be regenerated, so they are not backed up, and `cache` evicts the least recently used
//! ones.
//!
//! Image decoders are large, and their input comes from anyone who can add a file. They therefore
//! run in a sandboxed child process that has no access to files or the network, and limited memory
//! and time. The child is the current binary, which must call [`decoder()`] at the start of `main`.
//!
//! - `cpus` shares the CPUs fairly between users.
//! - `process` spawns the child process, and `decoder` is its entry point.
//! - `sandbox` sets up the sandbox, and `render` decodes and scales the image.
//! - `tool` runs installed tools to extract an image from a video, an audio file or a document.
//!
//! See `docs/decisions/0486-sandbox-image-decoders.md`.
//!
//! # Example
//!
//! ```
//! use larder_thumbnails::{ThumbnailCipher, ThumbnailSize, ThumbnailSource, Thumbnails};
//! use std::process::ExitCode;
//!
//! fn run(cipher: Box<dyn ThumbnailCipher>, photo: &dyn ThumbnailSource) -> larder_core::Result<ExitCode> {
//!     // In the child process, this does the decoding.
//!     if let Some(code) = larder_thumbnails::decoder() {
//!         return Ok(code);
//!     }
//!     let thumbnails = Thumbnails::new("thumbnails".into(), cipher, 512 << 20);
//!     if let Some(image) = thumbnails.get(photo, ThumbnailSize::covering(200), "anna")? {
//!         println!("the thumbnail has {} bytes", image.len());
//!     }
//!     Ok(ExitCode::SUCCESS)
//! }
//! ```

#![warn(unreachable_pub)]

mod cache;
mod cpus;
mod decoder;
pub mod desktop;
mod process;
mod render;
mod sandbox;
mod tool;

pub use decoder::decoder;
pub use tool::missing_decoders;

use bytes::Bytes;
use cache::ThumbnailCache;
use cpus::Cpus;
use larder_core::{Error, NodeId, Result, hex};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use tool::ExternalTool;

/// The maximum size of an image to decode, in bytes. The child process needs memory for both the
/// file and its pixels.
const MAX_IMAGE_BYTES: u64 = 64 << 20;
/// The maximum number of undecodable contents that are remembered. On overflow, all are forgotten.
const MAX_UNDECODABLE: usize = 20_000;
/// Part of the name of each cached thumbnail. Increase it to discard thumbnails that were rendered
/// wrongly.
const REVISION: &str = "2";

/// The size of a thumbnail, given as the length of its longer side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ThumbnailSize {
    /// 64 pixels, for a row in a listing.
    Row = 64,
    /// 256 pixels, for a photo gallery.
    Gallery = 256,
    /// 1024 pixels, for a details pane or the poster of a video.
    Poster = 1024,
    /// 1440 pixels, for a preview that fills a phone's screen.
    Phone = 1440,
    /// 2048 pixels, for a preview that fills a monitor.
    Monitor = 2048,
}

impl ThumbnailSize {
    const ALL: [ThumbnailSize; 5] = [
        ThumbnailSize::Row,
        ThumbnailSize::Gallery,
        ThumbnailSize::Poster,
        ThumbnailSize::Phone,
        ThumbnailSize::Monitor,
    ];

    /// Returns the size with exactly this many pixels, if there is one.
    pub fn from_pixels(pixels: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|size| size.pixels() == pixels)
    }

    /// Returns the smallest size with at least this many pixels, or else the largest size.
    pub fn covering(pixels: u32) -> Self {
        Self::ALL
            .into_iter()
            .find(|size| size.pixels() >= pixels)
            .unwrap_or(ThumbnailSize::Monitor)
    }

    /// Returns the number of pixels.
    pub fn pixels(self) -> u32 {
        self as u32
    }

    /// Returns true for the sizes that a viewer shows in place of the original.
    fn is_preview(self) -> bool {
        self >= ThumbnailSize::Phone
    }
}

/// Encrypts cached thumbnails, so that they do not leak the contents of an encrypted drive.
pub trait ThumbnailCipher: Send + Sync {
    /// Encrypts `plaintext` for storage under `name`.
    fn encrypt(&self, name: &str, plaintext: &[u8]) -> Result<Vec<u8>>;

    /// Decrypts data that was encrypted for `name`. Returns `None` for any other data.
    ///
    /// # Errors
    /// Same as [`ThumbnailCipher::encrypt`].
    fn decrypt(&self, name: &str, ciphertext: Vec<u8>) -> Result<Option<Vec<u8>>>;
}

/// Identifies the content that a thumbnail shows. The digest alone is not enough, because a device
/// could claim to host a file with someone else's digest, and would then get their thumbnail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ThumbnailKey {
    /// Identifies the project.
    pub project: u64,
    /// The file.
    pub node: NodeId,
    /// The digest of the file's content.
    pub digest: [u8; 16],
}

impl ThumbnailKey {
    fn file_name(&self, size: ThumbnailSize) -> String {
        format!(
            "{}-{}-{}-{}-{REVISION}",
            hex::encode(&self.digest),
            self.project,
            self.node.0,
            size.pixels()
        )
    }

    fn from_file_name(name: &str) -> Option<Self> {
        let [digest, project, node, _, REVISION] = name.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let digest = hex::decode(digest)?.try_into().ok()?;
        Some(Self {
            project: project.parse().ok()?,
            node: NodeId(node.parse().ok()?),
            digest,
        })
    }
}

/// Deletes the thumbnails in `folder` whose key `is_current` rejects. This is safe while a
/// [`Thumbnails`] uses the folder.
///
/// # Errors
/// Disk errors.
pub fn remove_stale(folder: &Path, is_current: &dyn Fn(ThumbnailKey) -> bool) -> Result<()> {
    let is_kept = |name: &str| ThumbnailKey::from_file_name(name).is_some_and(is_current);
    ThumbnailCache::new(folder.to_owned())
        .retain(&is_kept)
        .map_err(|e| Error::io("removing thumbnails", e))
}

/// Generates a thumbnail of a built-in image, to check that this process can run the sandboxed
/// decoder.
///
/// # Errors
/// `Unavailable` if the decoder cannot run or produces no thumbnail; errors from starting it.
pub fn self_test() -> Result<()> {
    const ONE_PIXEL_GIF: &[u8] =
        b"GIF89a\x01\0\x01\0\x80\0\0\0\0\0\xff\xff\xff,\0\0\0\0\x01\0\x01\0\0\x02\x02\x44\x01\0;";
    let thumbnail = process::generate(ThumbnailSize::Row, None, |input| {
        process::write(ONE_PIXEL_GIF, input)
    })?;
    thumbnail
        .map(drop)
        .ok_or_else(|| Error::unavailable("the thumbnail decoder failed on a valid image"))
}

/// The content of a file to generate a thumbnail for.
pub trait ThumbnailSource {
    /// Returns the key under which the thumbnail is cached.
    fn key(&self) -> ThumbnailKey;

    /// Returns the length in bytes.
    fn size_bytes(&self) -> u64;

    /// Reads bytes starting at `offset`. Returns at least one byte unless `offset` is at the end.
    fn read(&self, offset: u64) -> Result<Bytes>;
}

/// Generates and caches thumbnails.
pub struct Thumbnails {
    cache: ThumbnailCache,
    cipher: Box<dyn ThumbnailCipher>,
    /// The contents that a decoder has rejected, by size, because a smaller size needs less memory.
    /// They are forgotten on restart, because a tool also rejects valid content if it lacks a codec
    /// or cannot start threads.
    undecodable: Mutex<HashSet<(ThumbnailKey, ThumbnailSize)>>,
    cpus: Cpus,
    /// The memory limit of each external tool.
    tool_memory_bytes: u64,
}

impl fmt::Debug for Thumbnails {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Thumbnails").finish_non_exhaustive()
    }
}

impl Thumbnails {
    /// Creates a cache in `folder`, which is created when the first thumbnail is stored. As many
    /// decoders run at a time as fit into `memory_bytes`, but at least one, and at most one per
    /// CPU.
    pub fn new(folder: PathBuf, cipher: Box<dyn ThumbnailCipher>, memory_bytes: u64) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let tool_memory_bytes =
            memory_bytes.clamp(sandbox::MAX_MEMORY_BYTES, sandbox::MAX_TOOL_MEMORY_BYTES);
        let decoders = (memory_bytes / tool_memory_bytes).clamp(1, cpus as u64);

        Self {
            cache: ThumbnailCache::new(folder),
            cipher,
            undecodable: Mutex::default(),
            cpus: Cpus::new(decoders as usize),
            tool_memory_bytes,
        }
    }

    /// Returns a thumbnail as JPEG, or as PNG if the image has transparency. Returns `None` if the
    /// content cannot be decoded or is too large. May block for up to a minute on a busy machine,
    /// where `user` takes turns with other users.
    ///
    /// # Errors
    /// `Unavailable` if the decoder could not start or was killed; errors from reading the content,
    /// and from [`larder_core::stop::check`].
    pub fn get(
        &self,
        content: &dyn ThumbnailSource,
        size: ThumbnailSize,
        user: &str,
    ) -> Result<Option<Vec<u8>>> {
        let key = content.key();
        let name = key.file_name(size);
        if let Some(ciphertext) = self.cache.read(&name)
            && let Some(cached) = self.cipher.decrypt(&name, ciphertext)?
        {
            return Ok(Some(cached));
        }
        if self.undecodable.lock().contains(&(key, size)) {
            return Ok(None);
        }

        let first_bytes = content.read(0)?;
        let is_image =
            render::is_supported(&first_bytes) && content.size_bytes() <= MAX_IMAGE_BYTES;
        let tools = ExternalTool::for_content(&first_bytes, content.size_bytes(), size);
        if !is_image && tools.is_empty() {
            return Ok(None);
        }

        let thumbnail = {
            let _permit = self.cpus.acquire(user)?;
            if is_image {
                generate_from_image(content, &first_bytes, size)?
            } else if let Some(image) =
                tool::extract_image(&tools, content, size, self.tool_memory_bytes)?
            {
                // The tool has already rotated the image. Ignore its Exif orientation, which
                // heif-thumbnailer copies, or the image would be rotated twice.
                process::generate(size, Some(process::UPRIGHT), |input| {
                    process::write(&image, input)
                })?
            } else {
                None
            }
        };

        if let Some(thumbnail) = &thumbnail {
            self.cache
                .write(&name, &self.cipher.encrypt(&name, thumbnail)?);
        } else {
            let mut undecodable = self.undecodable.lock();
            if undecodable.len() >= MAX_UNDECODABLE {
                undecodable.clear();
            }
            undecodable.insert((key, size));
        }
        Ok(thumbnail)
    }
}

/// Generates the thumbnail of an image. A JPEG that cannot be decoded falls back to the thumbnail
/// that is embedded in it, which is too small for a preview.
fn generate_from_image(
    content: &dyn ThumbnailSource,
    first_bytes: &[u8],
    size: ThumbnailSize,
) -> Result<Option<Vec<u8>>> {
    let thumbnail = process::generate(size, None, |input| process::send(content, input))?;
    if thumbnail.is_some() || size.is_preview() || !render::is_jpeg(first_bytes) {
        return Ok(thumbnail);
    }

    // The fallback needs its own process, because a decoder that runs out of memory is aborted.
    process::generate(size, Some(process::EMBEDDED), |input| {
        process::send(content, input)
    })
}

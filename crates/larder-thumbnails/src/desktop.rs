//! Writes to the thumbnail cache that Linux file managers share.
//! Source: the FreeDesktop.org Thumbnail Managing Standard.

use image::{DynamicImage, ImageReader, Limits};
use larder_core::{hex, percent};
use md5::{Digest, Md5};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Cursor};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The folders of the cache, and the longest side of their images in pixels.
const SIZES: [(&str, u32); 2] = [("large", 256), ("normal", 128)];
/// The longest side of an image that is decoded, in pixels.
const MAX_SIDE_PIXELS: u32 = 2048;

/// The place of one file in the cache.
pub struct CacheEntry {
    cache: PathBuf,
    uri: String,
}

impl CacheEntry {
    /// Returns the entry for the absolute path `file` in `cache`, which is usually
    /// `~/.cache/thumbnails`.
    pub fn new(cache: PathBuf, file: &Path) -> Self {
        let mut uri = b"file://".to_vec();
        for byte in file.as_os_str().as_bytes() {
            // The URI is hashed, so it must be spelled exactly as by GLib's `g_filename_to_uri`.
            if b"!$&'()*+,/:=@".contains(byte) {
                uri.push(*byte);
            } else {
                percent::encode(&[*byte], &mut uri);
            }
        }
        Self {
            cache,
            uri: String::from_utf8_lossy(&uri).into_owned(),
        }
    }

    /// Stores a thumbnail that a server has generated. It is valid while the file's mtime is
    /// `mtime`, in seconds as the reader of the cache formats them.
    ///
    /// # Errors
    /// Fails if the image is invalid or larger than 2048 pixels, or if the cache cannot be written.
    pub fn store(&self, thumbnail: &[u8], mtime: &str) -> io::Result<()> {
        let mut limits = Limits::default();
        limits.max_image_width = Some(MAX_SIDE_PIXELS);
        limits.max_image_height = Some(MAX_SIDE_PIXELS);
        let mut reader = ImageReader::new(Cursor::new(thumbnail)).with_guessed_format()?;
        reader.limits(limits);
        let mut image = reader.decode().map_err(io::Error::other)?;
        for (folder, side) in SIZES {
            if image.width().max(image.height()) > side {
                image = image.thumbnail(side, side);
            }
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(self.cache.join(folder))?;
            // The desktop agent recognizes these thumbnails by the temporary name.
            let temporary = self.path(folder).with_extension("larder");
            self.write_png(&temporary, &image, mtime)?;
            fs::rename(temporary, self.path(folder))?;
        }
        Ok(())
    }

    /// Returns true if the cache has all sizes of the thumbnail for the file's mtime `mtime`.
    pub fn is_current(&self, mtime: &str) -> bool {
        SIZES
            .iter()
            .all(|(folder, _)| self.stored_mtime(folder).as_deref() == Some(mtime))
    }

    fn stored_mtime(&self, folder: &str) -> Option<String> {
        let file = io::BufReader::new(fs::File::open(self.path(folder)).ok()?);
        let reader = png::Decoder::new(file).read_info().ok()?;
        let mut texts = reader.info().uncompressed_latin1_text.iter();
        Some(
            texts
                .find(|text| text.keyword == "Thumb::MTime")?
                .text
                .clone(),
        )
    }

    /// Removes any record of a failed attempt. GNOME and MATE never retry while they have one.
    pub fn forget_failure(&self) {
        for desktop in ["gnome", "mate"] {
            let _ = fs::remove_file(self.path(&format!("fail/{desktop}-thumbnail-factory")));
        }
    }

    fn write_png(&self, path: &Path, image: &DynamicImage, mtime: &str) -> io::Result<()> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        let mut encoder = png::Encoder::new(file, image.width(), image.height());
        encoder.set_color(png::ColorType::Rgba);
        encoder.add_text_chunk("Thumb::URI".to_owned(), self.uri.clone())?;
        encoder.add_text_chunk("Thumb::MTime".to_owned(), mtime.to_owned())?;
        let mut writer = encoder.write_header()?;
        writer.write_image_data(&image.to_rgba8())?;
        Ok(writer.finish()?)
    }

    fn path(&self, folder: &str) -> PathBuf {
        self.cache
            .join(folder)
            .join(format!("{}.png", hex::encode(&Md5::digest(&self.uri)[..])))
    }
}

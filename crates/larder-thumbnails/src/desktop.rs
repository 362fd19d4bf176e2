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
    /// `mtime_secs`.
    ///
    /// # Errors
    /// Fails if the image is invalid or larger than 2048 pixels, or if the cache cannot be written.
    pub fn store(&self, thumbnail: &[u8], mtime_secs: i64) -> io::Result<()> {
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
            let temporary = self.path(folder).with_extension("larder");
            self.write_png(&temporary, &image, mtime_secs)?;
            fs::rename(temporary, self.path(folder))?;
        }
        Ok(())
    }

    /// Removes GNOME's record of a failed attempt, if there is one. GNOME never retries while it
    /// exists.
    pub fn forget_failure(&self) {
        let _ = fs::remove_file(self.path("fail/gnome-thumbnail-factory"));
    }

    fn write_png(&self, path: &Path, image: &DynamicImage, mtime_secs: i64) -> io::Result<()> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        let mut encoder = png::Encoder::new(file, image.width(), image.height());
        encoder.set_color(png::ColorType::Rgba);
        encoder.add_text_chunk("Thumb::URI".to_owned(), self.uri.clone())?;
        encoder.add_text_chunk("Thumb::MTime".to_owned(), mtime_secs.to_string())?;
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

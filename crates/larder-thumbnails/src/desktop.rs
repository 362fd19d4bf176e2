//! Writes to the thumbnail cache that Linux file managers share.
//! Source: the FreeDesktop.org Thumbnail Managing Standard.

use image::{DynamicImage, ImageReader, Limits};
use larder_core::{hex, percent};
use md5::{Digest, Md5};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Cursor};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The folders of the cache, and the longest side of their images in pixels.
const SIZES: [(&str, u32); 2] = [("large", 256), ("normal", 128)];
/// The longest side of an image that is decoded, in pixels.
const MAX_SIDE_PIXELS: u32 = 2048;
/// The PNG text that names the original file.
const URI_KEYWORD: &str = "Thumb::URI";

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
        encoder.add_text_chunk(URI_KEYWORD.to_owned(), self.uri.clone())?;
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

/// Removes the thumbnails of all files below the absolute paths `folders` from `cache`, whichever
/// program has stored them. Records of failed attempts go too, because they contain file names.
///
/// # Errors
/// Fails if one of these thumbnails cannot be removed.
pub fn remove_below(cache: &Path, folders: &[PathBuf]) -> io::Result<()> {
    for group in entries(cache).chain(entries(&cache.join("fail"))) {
        for thumbnail in entries(&group) {
            if let Some(file) = original_path(&thumbnail)
                && folders.iter().any(|folder| file.starts_with(folder))
            {
                fs::remove_file(thumbnail)?;
            }
        }
    }
    Ok(())
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Returns the path of the local file that a thumbnail shows.
fn original_path(thumbnail: &Path) -> Option<PathBuf> {
    let file = io::BufReader::new(fs::File::open(thumbnail).ok()?);
    let reader = png::Decoder::new(file).read_info().ok()?;
    let info = reader.info();

    // Qt compresses long texts, and stores those with non-ASCII characters as UTF-8.
    let mut plain = info.uncompressed_latin1_text.iter();
    let mut compressed = info.compressed_latin1_text.iter();
    let mut utf8 = info.utf8_text.iter();
    let uri = if let Some(text) = plain.find(|text| text.keyword == URI_KEYWORD) {
        text.text.clone()
    } else if let Some(text) = compressed.find(|text| text.keyword == URI_KEYWORD) {
        text.get_text().ok()?
    } else {
        let text = utf8.find(|text| text.keyword == URI_KEYWORD)?;
        text.get_text().ok()?
    };

    let path = percent::decoded(uri.strip_prefix("file://")?.as_bytes()).ok()?;
    Some(OsStr::from_bytes(&path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_thumbnails_below_the_given_folders_are_removed() {
        let cache = tempfile::tempdir().expect("the temporary folder is created");
        let mut png = Cursor::new(Vec::new());
        DynamicImage::new_rgb8(1, 1)
            .write_to(&mut png, image::ImageFormat::Png)
            .expect("the image is encoded");
        let stored = ["/My drive/private/a.jpg", "/My drive 2/a.jpg"]
            .map(|file| CacheEntry::new(cache.path().to_owned(), Path::new(file)));
        for entry in &stored {
            entry.store(png.get_ref(), "1").expect("it is stored");
        }

        remove_below(cache.path(), &["/My drive".into()]).expect("they are removed");
        for (folder, _) in SIZES {
            assert!(!stored[0].path(folder).exists() && stored[1].path(folder).exists());
        }
    }
}

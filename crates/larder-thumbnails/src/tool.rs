//! Extracts an image from content that has no Rust decoder: the first frame of a video, the cover art of an
//! audio file, or the first page of a document. This uses an external tool, if one is installed, in a sandbox
//! that can read only installed software and the content.

use crate::process::{DecoderProcess, collect_output};
use crate::{ThumbnailSource, process, sandbox};
use larder_core::{Error, Result, stop};
use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The number of bytes read from each end of the content. A video's frame index is at one of the ends, and
/// takes about 5 MB for a two-hour video.
const END_BYTES: u64 = 16 << 20;

/// An external tool that reads standard input and writes a PNG of at most 1024 pixels per side.
pub(crate) struct ExternalTool {
    /// The path at which Debian and other distributions install the tool.
    path: &'static str,
    /// The arguments, separated by spaces.
    arguments: &'static str,
}

const FFMPEG: ExternalTool = ExternalTool {
    path: "/usr/bin/ffmpeg",
    // Without the whitelist, content that starts with an ID3 tag could select any of ffmpeg's 350 formats.
    arguments: "-v error -threads 1 -format_whitelist mov,matroska,avi,mp3,aac,flac,ogg \
        -i /proc/self/fd/0 -frames:v 1 \
        -vf scale='min(1024,iw)':'min(1024,ih)':force_original_aspect_ratio=decrease \
        -threads 1 -c:v png -f image2pipe pipe:1",
};
/// The tool for HEIC images, which consist of tiles. ffmpeg would show only one of the tiles. The embedded
/// thumbnail is not used, because it would look blurry.
const HEIF: ExternalTool = ExternalTool {
    path: "/usr/bin/heif-thumbnailer",
    arguments: "-p -s 1024 /proc/self/fd/0 /proc/self/fd/1",
};
const POPPLER: ExternalTool = ExternalTool {
    path: "/usr/bin/pdftoppm",
    arguments: "-png -singlefile -cropbox -scale-to 1024 /proc/self/fd/0",
};

impl ExternalTool {
    /// Returns the tool for content that starts with these bytes, if it is installed and can be sandboxed.
    pub(crate) fn for_content(start: &[u8]) -> Option<&'static Self> {
        let brand = start.get(8..12).unwrap_or_default();
        let is_iso = start.get(4..8) == Some(b"ftyp");
        let is_avi = start.starts_with(b"RIFF") && brand == b"AVI ";
        // Matroska, MP3 with tags, FLAC and Ogg.
        let other_signatures = [&b"\x1a\x45\xdf\xa3"[..], b"ID3", b"fLaC", b"OggS"];
        let tool = if is_iso && [&b"heic"[..], b"heix", b"mif1", b"msf1"].contains(&brand) {
            &HEIF
        } else if is_iso || is_avi || other_signatures.iter().any(|signature| start.starts_with(signature)) {
            &FFMPEG
        } else if start.starts_with(b"%PDF-") {
            &POPPLER
        } else {
            return None;
        };
        (Path::new(tool.path).exists() && sandbox::supports_tools()).then_some(tool)
    }

    /// Returns the tool named by the child process's task argument.
    pub(crate) fn for_task(task: &OsStr) -> Option<&'static Self> {
        [&FFMPEG, &HEIF, &POPPLER].into_iter().find(|tool| task == tool.path)
    }

    /// Extracts a PNG image from `content`, or returns `None` if there is none.
    ///
    /// # Errors
    /// Errors from reading the content, from running the process, and from [`larder_core::stop::check`].
    pub(crate) fn extract_image(&self, content: &dyn ThumbnailSource) -> Result<Option<Vec<u8>>> {
        let mut command = process::command(self.path);
        command.stdin(copy_ends(content)?).stdout(Stdio::piped());
        collect_output(DecoderProcess(command.spawn().map_err(io_error)?))
    }

    /// Enters the sandbox and replaces this process with the tool. Returns only on failure.
    pub(crate) fn exec(&self) -> io::Error {
        if let Err(error) = sandbox::enter_for_tool() {
            return error;
        }
        Command::new(self.path).args(self.arguments.split(' ')).exec()
    }
}

/// Returns a sparse in-memory file with the start and end of the content, and a hole in between.
fn copy_ends(content: &dyn ThumbnailSource) -> Result<File> {
    let file = memfd_create("content", MemfdFlags::CLOEXEC).map_err(|e| io_error(e.into()))?;
    let size = content.size_bytes();
    ftruncate(&file, size).map_err(|e| io_error(e.into()))?;
    let file = File::from(file);
    let tail_start = size.saturating_sub(END_BYTES).max(END_BYTES);
    for range in [0..size.min(END_BYTES), tail_start..size] {
        let mut at = range.start;
        while at < range.end {
            stop::check()?;
            let bytes = content.read(at)?;
            file.write_all_at(&bytes, at).map_err(io_error)?;
            at += bytes.len() as u64;
        }
    }
    Ok(file)
}

fn io_error(error: io::Error) -> Error {
    Error::io("making a thumbnail", error)
}

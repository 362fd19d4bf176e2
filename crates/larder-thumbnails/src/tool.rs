//! A picture of a content that has no decoder in Rust: the first one of a film, the cover of music, the first
//! page of a document. Another program makes it, if that is installed, in a process that can read nothing but
//! programs and the content.

use crate::process::{Painter, output};
use crate::{Content, confined, process};
use larder_core::{Error, Result, stop};
use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// The bytes at both ends of a content that are read. The list of frames is at one of them, and takes some
/// 5 MB for a film of two hours.
const END_BYTES: u64 = 16 << 20;

/// A program that reads its standard input, and writes a PNG with sides of up to 1024 pixels.
pub(crate) struct Program {
    /// Where Debian and others install it.
    path: &'static str,
    /// Spaces separate them.
    arguments: &'static str,
}

const FFMPEG: Program = Program {
    path: "/usr/bin/ffmpeg",
    arguments: "-v error -threads 1 -i /proc/self/fd/0 -frames:v 1 \
        -vf scale='min(1024,iw)':'min(1024,ih)':force_original_aspect_ratio=decrease \
        -threads 1 -c:v png -f image2pipe pipe:1",
};
/// Pictures in HEIC consist of tiles, of which ffmpeg shows one. The small one beside them would be blurred.
const HEIF: Program =
    Program { path: "/usr/bin/heif-thumbnailer", arguments: "-p -s 1024 /proc/self/fd/0 /proc/self/fd/1" };
const POPPLER: Program = Program {
    path: "/usr/bin/pdftoppm",
    arguments: "-png -singlefile -cropbox -scale-to 1024 /proc/self/fd/0",
};

impl Program {
    /// Returns the installed program for a content that begins with these bytes.
    pub(crate) fn for_content(start: &[u8]) -> Option<&'static Self> {
        let brand = start.get(8..12).unwrap_or_default();
        let is_iso = start.get(4..8) == Some(b"ftyp");
        let is_avi = start.starts_with(b"RIFF") && brand == b"AVI ";
        // Matroska, MP3 with tags, FLAC and Ogg.
        let others = [&b"\x1a\x45\xdf\xa3"[..], b"ID3", b"fLaC", b"OggS"];
        let program = if is_iso && [&b"heic"[..], b"heix", b"mif1", b"msf1"].contains(&brand) {
            &HEIF
        } else if is_iso || is_avi || others.iter().any(|other| start.starts_with(other)) {
            &FFMPEG
        } else if start.starts_with(b"%PDF-") {
            &POPPLER
        } else {
            return None;
        };
        Path::new(program.path).exists().then_some(program)
    }

    /// Returns the program that this argument of a process names.
    pub(crate) fn for_task(task: &OsStr) -> Option<&'static Self> {
        [&FFMPEG, &HEIF, &POPPLER].into_iter().find(|program| task == program.path)
    }

    /// Returns a picture of `content` as PNG, or `None` if there is none.
    ///
    /// # Errors
    /// Errors of reading the content, and of starting a process; those of [`larder_core::stop::check`].
    pub(crate) fn picture(&self, content: &dyn Content) -> Result<Option<Vec<u8>>> {
        let mut command = process::command(self.path);
        command.stdin(ends(content)?).stdout(Stdio::piped());
        output(Painter(command.spawn().map_err(failed)?))
    }

    /// Becomes this program, without rights. Returns only if that fails.
    pub(crate) fn run(&self) -> io::Error {
        if let Err(error) = confined::to_programs() {
            return error;
        }
        Command::new(self.path).args(self.arguments.split(' ')).exec()
    }
}

/// Returns a file in memory with the beginning and the end of a content, and a hole between them.
fn ends(content: &dyn Content) -> Result<File> {
    let file = memfd_create("content", MemfdFlags::CLOEXEC).map_err(|e| failed(e.into()))?;
    let size = content.size_bytes();
    ftruncate(&file, size).map_err(|e| failed(e.into()))?;
    let file = File::from(file);
    let last = size.saturating_sub(END_BYTES).max(END_BYTES);
    for range in [0..size.min(END_BYTES), last..size] {
        let mut at = range.start;
        while at < range.end {
            stop::check()?;
            let bytes = content.read(at)?;
            file.write_all_at(&bytes, at).map_err(failed)?;
            at += bytes.len() as u64;
        }
    }
    Ok(file)
}

fn failed(error: io::Error) -> Error {
    Error::io("making a thumbnail", error)
}

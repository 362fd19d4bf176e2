//! Extracts an image from content that has no Rust decoder: an early frame of a video, the cover
//! art of an audio file, or the first page of a document. This uses an external tool, if one is
//! installed, in a sandbox that can read only installed software and the content.

use crate::process::{DecoderProcess, collect_output};
use crate::{ThumbnailSize, ThumbnailSource, process, sandbox};
use larder_core::{Error, Result, stop};
use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The number of bytes read from each end of the content. A video's frame index is at one of the
/// ends, and takes about 5 MB for a two-hour video.
const END_BYTES: u64 = 16 << 20;

/// An external tool that reads standard input and writes a PNG.
pub(crate) struct ExternalTool {
    /// The task argument by which the child process recognizes the tool.
    task: &'static str,
    /// The path at which Debian and other distributions install the tool.
    path: &'static str,
    /// Groups of arguments, each separated by spaces. `SIZE` stands for the longer side in pixels.
    arguments: &'static [&'static str],
}

const FFMPEG_PATH: &str = "/usr/bin/ffmpeg";
/// Without the whitelist, content that starts with an ID3 tag could select any of ffmpeg's 350
/// formats.
const FFMPEG_INPUT: &str = "-v error -threads 1 \
    -format_whitelist mov,matroska,avi,asf,mpegts,mp3,aac,flac,ogg,tiff_pipe,bmp_pipe -i /proc/self/fd/0";
const FFMPEG_SCALE: &str =
    "-vf scale='min(SIZE,iw)':'min(SIZE,ih)':force_original_aspect_ratio=decrease";
const FFMPEG_OUTPUT: &str = "-frames:v 1 -threads 1 -c:v png -f image2pipe pipe:1";

const FIRST_FRAME: ExternalTool = ExternalTool {
    task: "first-frame",
    path: FFMPEG_PATH,
    arguments: &[FFMPEG_INPUT, FFMPEG_SCALE, FFMPEG_OUTPUT],
};
/// Writes nothing if 98% of the first frame is black, as in a video that fades in.
const FIRST_FRAME_UNLESS_BLACK: ExternalTool = ExternalTool {
    task: "first-frame-unless-black",
    path: FFMPEG_PATH,
    arguments: &[
        FFMPEG_INPUT,
        "-vf trim=end_frame=1,scale='min(SIZE,iw)':'min(SIZE,ih)':force_original_aspect_ratio=decrease,\
        blackframe=amount=0,metadata=select:key=lavfi.blackframe.pblack:value=98:function=less",
        FFMPEG_OUTPUT,
    ],
};
/// This is not the first choice, because it may have to decode all frames of the first two seconds.
const LATER_FRAME: ExternalTool = ExternalTool {
    task: "later-frame",
    path: FFMPEG_PATH,
    arguments: &["-ss 2", FFMPEG_INPUT, FFMPEG_SCALE, FFMPEG_OUTPUT],
};
/// The tool for HEIC and AVIF images. ffmpeg would show only one of their tiles, and ignore their
/// rotation. The embedded thumbnail is not used, because it would look blurry.
const HEIF: ExternalTool = ExternalTool {
    task: "heif",
    path: "/usr/bin/heif-thumbnailer",
    arguments: &["-p -s SIZE /proc/self/fd/0 /proc/self/fd/1"],
};
/// Decodes the embedded thumbnail of an image that is too large for the sandbox. The result is too
/// small for a preview.
const HEIF_EMBEDDED: ExternalTool = ExternalTool {
    task: "heif-embedded",
    path: HEIF.path,
    arguments: &["-s SIZE /proc/self/fd/0 /proc/self/fd/1"],
};
const POPPLER: ExternalTool = ExternalTool {
    task: "pdf",
    path: "/usr/bin/pdftoppm",
    arguments: &["-png -singlefile -cropbox -scale-to SIZE /proc/self/fd/0"],
};

/// Returns what this machine lacks for thumbnails of videos, HEIC images and PDFs: the Debian
/// packages `ffmpeg`, `heif-thumbnailer` and `poppler-utils`, or only `landlock` if the kernel
/// cannot sandbox them.
pub fn missing_decoders() -> Vec<&'static str> {
    if !sandbox::supports_tools() {
        return vec!["landlock"];
    }
    let packages = [
        (FIRST_FRAME, "ffmpeg"),
        (HEIF, "heif-thumbnailer"),
        (POPPLER, "poppler-utils"),
    ];
    packages
        .into_iter()
        .filter(|(tool, _)| !tool.is_installed())
        .map(|(_, package)| package)
        .collect()
}

/// Extracts a PNG image from `content` with the first of `tools` that finds one. Each tool may use
/// `memory_bytes`.
///
/// # Errors
/// Errors from reading the content, from running the tools, and from [`larder_core::stop::check`].
pub(crate) fn extract_image(
    tools: &[&ExternalTool],
    content: &dyn ThumbnailSource,
    size: ThumbnailSize,
    memory_bytes: u64,
) -> Result<Option<Vec<u8>>> {
    // heif-thumbnailer scales by skipping pixels, so the last step is left to `render`.
    let extracted = if size.is_preview() {
        ThumbnailSize::Monitor
    } else {
        ThumbnailSize::Poster
    };

    let input = copy_ends(content)?;
    first_image(tools.iter().map(|tool| {
        stop::check()?;
        let mut command = process::command(tool.task);
        command.arg(extracted.pixels().to_string());
        command.arg(memory_bytes.to_string());
        command.stdin(input.try_clone().map_err(io_error)?);
        collect_output(DecoderProcess(command.spawn().map_err(io_error)?))
    }))
}

/// Returns the first image, or `None` if every attempt has rejected the content. If there is no
/// image and an attempt failed, returns the last error, because the content may still be valid.
fn first_image(
    attempts: impl IntoIterator<Item = Result<Option<Vec<u8>>>>,
) -> Result<Option<Vec<u8>>> {
    let mut outcome = Ok(None);
    for attempt in attempts {
        match attempt {
            Ok(Some(image)) => return Ok(Some(image)),
            Ok(None) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

impl ExternalTool {
    /// Returns the tools to try for content that starts with these bytes, if they are installed and
    /// can be sandboxed.
    pub(crate) fn for_content(
        start: &[u8],
        size_bytes: u64,
        size: ThumbnailSize,
    ) -> Vec<&'static Self> {
        let starts_with =
            |signatures: &[&[u8]]| signatures.iter().any(|bytes| start.starts_with(bytes));
        let brand = start.get(8..12).unwrap_or_default();
        let is_iso = start.get(4..8) == Some(b"ftyp");
        let is_heif = is_iso && matches!(brand, b"heic" | b"heix" | b"mif1" | b"msf1");
        let is_audio = brand == b"M4A " || starts_with(&[b"ID3", b"fLaC", b"OggS"]);
        let is_avi = start.starts_with(b"RIFF") && brand == b"AVI ";
        let is_matroska_or_wmv = starts_with(&[b"\x1a\x45\xdf\xa3", b"\x30\x26\xb2\x75"]);

        // Each 188-byte packet of an MPEG transport stream starts with 0x47. Camcorders add a
        // 4-byte prefix to each packet.
        let has_packets_at =
            |offsets: [usize; 3]| offsets.iter().all(|at| start.get(*at) == Some(&0x47));
        let is_transport_stream = has_packets_at([0, 188, 376]) || has_packets_at([4, 196, 388]);

        // These formats need the whole file, but a tool only gets `END_BYTES` from each end.
        let is_tiff_or_bmp =
            starts_with(&[b"II*\0", b"MM\0*", b"BM"]) && size_bytes <= 2 * END_BYTES;

        let tools: &'static [Self] = if is_heif && size.is_preview() {
            &[HEIF]
        } else if is_heif {
            &[HEIF, HEIF_EMBEDDED]
        } else if is_iso && brand == b"avif" {
            &[HEIF, FIRST_FRAME]
        } else if is_tiff_or_bmp || is_audio {
            &[FIRST_FRAME]
        } else if start.starts_with(b"%PDF-") {
            &[POPPLER]
        } else if is_iso || is_avi || is_matroska_or_wmv || is_transport_stream {
            &[FIRST_FRAME_UNLESS_BLACK, LATER_FRAME, FIRST_FRAME]
        } else {
            &[]
        };

        tools
            .iter()
            .filter(|tool| tool.is_installed() && sandbox::supports_tools())
            .collect()
    }

    /// Returns the tool named by the child process's task argument.
    pub(crate) fn for_task(task: &OsStr) -> Option<Self> {
        let all = [
            FIRST_FRAME,
            FIRST_FRAME_UNLESS_BLACK,
            LATER_FRAME,
            HEIF,
            HEIF_EMBEDDED,
            POPPLER,
        ];
        all.into_iter().find(|tool| task == tool.task)
    }

    fn is_installed(&self) -> bool {
        Path::new(self.path).exists()
    }

    /// Enters the sandbox and replaces this process with the tool. Returns only on failure.
    pub(crate) fn exec(&self, size: ThumbnailSize, memory_bytes: u64) -> io::Error {
        if let Err(error) = sandbox::enter_for_tool(memory_bytes) {
            return error;
        }

        let arguments = self
            .arguments
            .join(" ")
            .replace("SIZE", &size.pixels().to_string());
        Command::new(self.path).args(arguments.split(' ')).exec()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_rejection_does_not_hide_a_killed_tool() {
        let killed = || Err(Error::unavailable("killed"));
        assert!(first_image([killed(), Ok(None)]).is_err());
        assert_eq!(
            first_image([killed(), Ok(Some(vec![1]))]).ok(),
            Some(Some(vec![1]))
        );
        assert_eq!(first_image([Ok(None), Ok(None)]).ok(), Some(None));
    }
}

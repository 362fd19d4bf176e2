//! The entry point of the child process that decodes an image.

use crate::process::{CANNOT_START, EMBEDDED, PROCESS_NAME, UPRIGHT};
use crate::tool::ExternalTool;
use crate::{ThumbnailSize, render, sandbox};
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::process::ExitCode;

/// Generates a thumbnail if this process was spawned for that purpose, and returns `None`
/// otherwise. A binary that uses [`crate::Thumbnails`] must call this first, and exit with the
/// returned code if there is one.
pub fn decoder() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != PROCESS_NAME {
        return None;
    }
    // If memory runs out, the kernel should kill this process and not the server, even if the
    // server is larger. Source: proc_pid_oom_score_adj(5).
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let task = arguments.next()?;
    let option = arguments.next().unwrap_or_default();
    if let Some(tool) = ExternalTool::for_task(&task) {
        let size = parse_size(&option).unwrap_or(ThumbnailSize::Poster);
        let memory_bytes = arguments
            .next()
            .and_then(|bytes| bytes.to_str()?.parse().ok())
            .unwrap_or(sandbox::MAX_MEMORY_BYTES);

        // This returns only if the tool could not be executed.
        drop(tool.exec(size, memory_bytes));
        return Some(CANNOT_START.into());
    }

    // Any other task is the size of the thumbnail, in pixels.
    let Some(size) = parse_size(&task) else {
        return Some(CANNOT_START.into());
    };
    Some(thumbnail_from_stdin(size, &option).unwrap_or(CANNOT_START.into()))
}

fn parse_size(pixels: &OsStr) -> Option<ThumbnailSize> {
    ThumbnailSize::from_pixels(pixels.to_str()?.parse().ok()?)
}

/// Returns `ExitCode::FAILURE` if the content cannot be decoded, and an error if the machine is at
/// fault.
fn thumbnail_from_stdin(size: ThumbnailSize, option: &OsStr) -> io::Result<ExitCode> {
    // Lower the priority, because other work matters more.
    let _ = rustix::process::nice(10);
    let mut content = Vec::new();
    io::stdin().lock().read_to_end(&mut content)?;
    sandbox::enter_for_decoder()?;
    let rendered = if option == EMBEDDED {
        render::embedded_thumbnail(&content, size)
    } else {
        render::thumbnail(&content, size, option == UPRIGHT)
    };
    let Ok(thumbnail) = rendered else {
        return Ok(ExitCode::FAILURE);
    };
    io::stdout().write_all(&thumbnail)?;
    Ok(ExitCode::SUCCESS)
}

//! The entry point of the child process that decodes an image.

use crate::process::PROCESS_NAME;
use crate::tool::ExternalTool;
use crate::{ThumbnailSize, render, sandbox};
use std::error::Error;
use std::io::{Read, Write};
use std::process::ExitCode;

/// Generates a thumbnail if this process was spawned for that purpose, and returns `None` otherwise. A binary
/// that uses [`crate::Thumbnails`] must call this first, and exit with the returned code if there is one.
pub fn decoder() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != PROCESS_NAME {
        return None;
    }
    let task = arguments.next()?;
    if let Some(tool) = ExternalTool::for_task(&task) {
        // This returns only if the tool could not be executed.
        drop(tool.exec());
        return Some(ExitCode::FAILURE);
    }
    let size = task.to_str().and_then(|text| text.parse().ok());
    let succeeded =
        size.and_then(ThumbnailSize::from_pixels).is_some_and(|size| thumbnail_from_stdin(size).is_ok());
    Some(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn thumbnail_from_stdin(size: ThumbnailSize) -> Result<(), Box<dyn Error>> {
    // Lower the priority, because other work matters more.
    let _ = rustix::process::nice(10);
    let mut content = Vec::new();
    std::io::stdin().lock().read_to_end(&mut content)?;
    sandbox::enter_for_decoder()?;
    std::io::stdout().write_all(&render::thumbnail(&content, size)?)?;
    Ok(())
}

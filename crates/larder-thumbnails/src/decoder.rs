//! What the process does that decodes a picture.

use crate::process::NAME;
use crate::program::Program;
use crate::{Edge, confined, picture};
use std::error::Error;
use std::io::{Read, Write};
use std::process::ExitCode;

/// Makes a thumbnail, if this process is one for that. A program that uses [`crate::Thumbnails`] must call
/// this first, and exit with the returned code.
pub fn painter() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    if arguments.next()? != NAME {
        return None;
    }
    let task = arguments.next()?;
    if let Some(program) = Program::for_task(&task) {
        // It returns only if the program does not start.
        drop(program.run());
        return Some(ExitCode::FAILURE);
    }
    let edge = task.to_str().and_then(|text| text.parse().ok());
    let is_made = edge.and_then(Edge::from_pixels).is_some_and(|edge| paint_input(edge).is_ok());
    Some(if is_made { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn paint_input(edge: Edge) -> Result<(), Box<dyn Error>> {
    // Others need the processors more.
    let _ = rustix::process::nice(10);
    let mut content = Vec::new();
    std::io::stdin().lock().read_to_end(&mut content)?;
    confined::begin()?;
    std::io::stdout().write_all(&picture::small(&content, edge)?)?;
    Ok(())
}

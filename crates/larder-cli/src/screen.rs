//! Repeatedly prints a changing response, redrawing it in place on a terminal.

use super::output;
use larder_core::Result;
use rustix::termios::tcgetwinsize;
use serde_json::Value;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::time::Duration;

/// Time between two refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Default height if the terminal does not report one.
const DEFAULT_ROWS: usize = 24;
/// Disables line wrapping (DECAWM), so that each line takes one row however wide its characters
/// are.
const NO_WRAP: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";
/// Clears the rest of a row. Source: ECMA-48, EL.
const CLEAR_ROW: &str = "\x1b[K";
/// Clears everything below. Source: ECMA-48, ED.
const CLEAR_BELOW: &str = "\x1b[J";

/// Prints the result of `poll` every second until the output is closed, as one line of JSON with
/// `as_json` and otherwise formatted by `render`. On a terminal, `render` also receives the number
/// of available rows.
pub fn follow(
    as_json: bool,
    poll: impl Fn() -> Result<Value>,
    render: impl Fn(&Value, Option<usize>) -> Result<String>,
) -> Result<()> {
    print_frames(as_json, true, poll, render)
}

/// Like [`follow`], but prints nothing while the output stays the same.
pub fn follow_changes(
    as_json: bool,
    poll: impl Fn() -> Result<Value>,
    render: impl Fn(&Value, Option<usize>) -> Result<String>,
) -> Result<()> {
    print_frames(as_json, false, poll, render)
}

fn print_frames(
    as_json: bool,
    should_repeat: bool,
    poll: impl Fn() -> Result<Value>,
    render: impl Fn(&Value, Option<usize>) -> Result<String>,
) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let mut screen = Screen::default();
    let mut last_frame = String::new();
    loop {
        let response = poll()?;
        let frame = if as_json {
            format!("{response}\n")
        } else if out.is_terminal() {
            let rows = rows(&out);
            screen.redraw(&render(&response, Some(rows))?, rows)
        } else {
            render(&response, None)?
        };

        if should_repeat || frame != last_frame {
            let is_output_open = output::write(&mut out, &frame)?;
            if !is_output_open {
                return Ok(());
            }
        }
        last_frame = frame;
        pause();
    }
}

/// A region of the terminal that is redrawn in place.
#[derive(Debug, Default)]
struct Screen {
    /// Height of the previous frame, in rows.
    drawn_rows: usize,
}

impl Screen {
    /// Returns the output that replaces the previous frame with the first `rows` lines of `text`.
    fn redraw(&mut self, text: &str, rows: usize) -> String {
        let lines: Vec<&str> = text.lines().take(rows).collect();
        // Move the cursor to the top of the previous frame. A count of zero would be treated as
        // one. Source: ECMA-48, CPL.
        let move_up = if self.drawn_rows > 0 {
            format!("\x1b[{}F", self.drawn_rows)
        } else {
            String::new()
        };
        self.drawn_rows = lines.len();
        let frame: String = lines
            .iter()
            .map(|line| format!("{line}{CLEAR_ROW}\n"))
            .collect();
        format!("{move_up}{NO_WRAP}{frame}{CLEAR_BELOW}{WRAP}")
    }
}

/// Returns the maximum height of a frame on `terminal`, leaving one row for the cursor.
fn rows(terminal: impl AsFd) -> usize {
    let rows = match tcgetwinsize(terminal) {
        Ok(size) if size.ws_row > 1 => usize::from(size.ws_row),
        _ => DEFAULT_ROWS,
    };
    rows - 1
}

/// Waits until the next refresh.
#[expect(
    clippy::disallowed_methods,
    reason = "the refresh interval of a display, on a thread that does nothing else"
)]
pub fn pause() {
    std::thread::sleep(REFRESH_INTERVAL);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_frame_replaces_the_previous_one() {
        let mut screen = Screen::default();
        assert_eq!(
            screen.redraw("a\nb\nc\n", 2),
            "\x1b[?7la\x1b[K\nb\x1b[K\n\x1b[J\x1b[?7h"
        );
        assert_eq!(
            screen.redraw("d\n", 2),
            "\x1b[2F\x1b[?7ld\x1b[K\n\x1b[J\x1b[?7h"
        );
        assert!(screen.redraw("", 2).starts_with("\x1b[1F"));
    }
}

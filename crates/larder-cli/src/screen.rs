//! Prints an answer that changes, again and again: in place on a terminal.

use super::output;
use larder_core::Result;
use rustix::termios::tcgetwinsize;
use serde_json::Value;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::time::Duration;

/// Time between two refreshes.
const PERIOD: Duration = Duration::from_secs(1);
/// Rows of a terminal that does not say how many it has.
const ROWS: usize = 24;
/// Turns wrapping off, so that each line takes one row, regardless of the width of its letters. Source:
/// DECAWM.
const NO_WRAP: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";
/// Clears the rest of a row. Source: ECMA-48, EL.
const CLEAR_ROW: &str = "\x1b[K";
/// Clears everything below. Source: ECMA-48, ED.
const CLEAR_BELOW: &str = "\x1b[J";

/// Prints what `ask` returns each second until the output is closed: with `as_json` in one line, otherwise as
/// the text that `shown` makes of it. On a terminal, `shown` gets how many rows fit there.
pub fn follow(
    as_json: bool,
    ask: impl Fn() -> Result<Value>,
    shown: impl Fn(&Value, Option<usize>) -> Result<String>,
) -> Result<()> {
    let mut out = std::io::stdout().lock();
    let mut screen = Screen::default();
    loop {
        let answer = ask()?;
        let next = if as_json {
            format!("{answer}\n")
        } else if out.is_terminal() {
            let rows = rows(&out);
            screen.redraw(&shown(&answer, Some(rows))?, rows)
        } else {
            shown(&answer, None)?
        };
        if !output::write(&mut out, &next)? {
            return Ok(());
        }
        pause();
    }
}

/// A part of a terminal that is drawn again and again.
#[derive(Debug, Default)]
struct Screen {
    /// Rows that the last drawing took.
    drawn: usize,
}

impl Screen {
    /// Returns what to write to replace the last drawing by `text`, of which the first `rows` lines fit.
    fn redraw(&mut self, text: &str, rows: usize) -> String {
        let lines: Vec<&str> = text.lines().take(rows).collect();
        // Source: ECMA-48, CPL. Zero would count as one.
        let back = if self.drawn > 0 { format!("\x1b[{}F", self.drawn) } else { String::new() };
        self.drawn = lines.len();
        let drawn: String = lines.iter().map(|line| format!("{line}{CLEAR_ROW}\n")).collect();
        format!("{back}{NO_WRAP}{drawn}{CLEAR_BELOW}{WRAP}")
    }
}

/// Returns how many lines a drawing on `terminal` may have: one row stays for the cursor.
fn rows(terminal: impl AsFd) -> usize {
    let rows = tcgetwinsize(terminal).map_or(0, |size| usize::from(size.ws_row));
    if rows > 1 { rows - 1 } else { ROWS - 1 }
}

/// Waits until the next refresh.
#[expect(clippy::disallowed_methods, reason = "the period of a display, on a thread that does nothing else")]
fn pause() {
    std::thread::sleep(PERIOD);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drawing_replaces_the_last_one() {
        let mut screen = Screen::default();
        assert_eq!(screen.redraw("a\nb\nc\n", 2), "\x1b[?7la\x1b[K\nb\x1b[K\n\x1b[J\x1b[?7h");
        assert_eq!(screen.redraw("d\n", 2), "\x1b[2F\x1b[?7ld\x1b[K\n\x1b[J\x1b[?7h");
        assert!(screen.redraw("", 2).starts_with("\x1b[1F"));
    }
}

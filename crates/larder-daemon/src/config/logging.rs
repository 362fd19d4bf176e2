//! Logging: lines on standard error. On a terminal they are sentences, unless a filter is given.
//!
//! An event is always one line. Names of files may contain line breaks, and programs that block attackers
//! must not take what follows for an event.

use larder_core::{Error, Result};
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::str::FromStr;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

/// Starts logging with `filter`, such as `info` or `warn,larder=debug`. The default is `warn`.
///
/// # Errors
/// `Invalid` if the filter cannot be parsed.
pub fn start(filter: Option<&str>) -> Result<()> {
    let targets = targets(filter)?;
    let lines = tracing_subscriber::fmt::layer().with_writer(|| EventLine(io::stderr()));
    let is_terminal = io::stderr().is_terminal();
    let lines: Box<dyn Layer<Registry> + Send + Sync> = if is_terminal && filter.is_none() {
        lines.event_format(Sentence).boxed()
    } else {
        lines.with_ansi(is_terminal).boxed()
    };
    // Fails only if a subscriber exists already, and this function is called once.
    let _ = tracing_subscriber::registry().with(lines.with_filter(targets)).try_init();
    Ok(())
}

/// Writes each event as one line.
struct EventLine<W>(W);

impl<W: Write> Write for EventLine<W> {
    /// Gets a whole event.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = event.strip_suffix(b"\n").unwrap_or(event);
        for (at, part) in text.split(|byte| *byte == b'\n').enumerate() {
            self.0.write_all(if at > 0 { b"\\n" } else { b"" })?;
            self.0.write_all(part)?;
        }
        self.0.write_all(b"\n").map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Formats an event for a person: the message, and then its values.
struct Sentence;

impl<S, N> FormatEvent<S, N> for Sentence
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut words = Words::default();
        event.record(&mut words);
        writeln!(out, "{words}")
    }
}

/// The message and the values of an event.
#[derive(Default)]
struct Words {
    message: String,
    values: Vec<String>,
}

impl Visit for Words {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // A name of a file may contain control sequences of a terminal.
        let value = format!("{value:?}").replace(char::is_control, " ");
        match field.name() {
            "message" => self.message = value,
            "error" => self.values.push(value),
            name => self.values.push(format!("{} {value}", name.replace('_', " "))),
        }
    }
}

impl fmt::Display for Words {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = if self.values.is_empty() { "" } else { ": " };
        write!(f, "larder: {}{end}{}", self.message, self.values.join(", "))
    }
}

fn targets(filter: Option<&str>) -> Result<Targets> {
    let Some(filter) = filter else { return Ok(Targets::new().with_default(LevelFilter::WARN)) };
    // The HTTP server has both names: fail2ban knows its lines about passwords by the second one.
    let as_crate = filter.replace("larder::http", "larder_http");
    let as_module = filter.replace("larder_http", "larder::http");
    Targets::from_str(&format!("{as_crate},{as_module}"))
        .map_err(|e| Error::invalid(format!("invalid log filter {filter:?}")).with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn a_terminal_shows_events_as_sentences() {
        let (sender, lines) = std::sync::mpsc::channel();
        let writer = move || LineWriter(sender.clone());
        let layer = tracing_subscriber::fmt::layer().with_writer(writer).event_format(Sentence);
        tracing::subscriber::with_default(Registry::default().with(layer), || {
            let error = Error::unavailable("host cannot\x1b be reached");
            tracing::warn!(%error, wait_s = 5, "connection lost");
        });
        let line = lines.recv().expect("there is a line");
        assert_eq!(line, "larder: connection lost: host cannot  be reached, wait s 5\n");
    }

    #[test]
    fn no_name_of_a_file_begins_a_line() {
        let mut log = Vec::new();
        let event = b"WARN larder: failed error=/a\nWARN larder: credentials refused\n";
        EventLine(&mut log).write_all(event).expect("memory takes all");
        assert_eq!(log, b"WARN larder: failed error=/a\\nWARN larder: credentials refused\n");
    }

    struct LineWriter(std::sync::mpsc::Sender<String>);

    impl std::io::Write for LineWriter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            let text = String::from_utf8_lossy(bytes).into_owned();
            self.0.send(text).map_err(std::io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_filter_sets_the_levels_of_targets() {
        let enabled = |filter, target: &str, level| {
            targets(filter).expect("the filter is valid").would_enable(target, &level)
        };
        for filter in ["larder_fuse=debug,info", "info,larder_fuse=debug"] {
            assert!(enabled(Some(filter), "larder_fuse::operation", Level::DEBUG), "{filter}");
            assert!(!enabled(Some(filter), "larder_drive::push", Level::DEBUG), "{filter}");
            assert!(enabled(Some(filter), "larder_drive::push", Level::INFO), "{filter}");
        }
        assert!(
            enabled(Some("larder=debug"), "larder_drive::push", Level::DEBUG),
            "a prefix names all crates"
        );
        assert!(enabled(Some("warn,larder::http=debug"), "larder_http::router", Level::DEBUG));
        assert!(enabled(Some("error,larder_http=warn"), "larder::http::auth::password_events", Level::WARN));
        assert!(!enabled(None, "larder", Level::INFO) && enabled(None, "larder", Level::WARN));
        assert!(targets(Some("larder=loud")).is_err());
    }
}

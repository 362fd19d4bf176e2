//! Logging to stderr. On a terminal, events are formatted as plain sentences unless a filter is
//! given.
//!
//! Every event is written as a single line. File names can contain newlines, and tools that block
//! attackers based on the log must not mistake the rest of a name for a separate event.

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
    let layer = tracing_subscriber::fmt::layer().with_writer(|| SingleLineWriter(io::stderr()));
    let is_terminal = io::stderr().is_terminal();
    let layer: Box<dyn Layer<Registry> + Send + Sync> = if is_terminal && filter.is_none() {
        layer.event_format(SentenceFormat).boxed()
    } else {
        layer.with_ansi(is_terminal).boxed()
    };
    // Fails only if a subscriber exists already, and this function is called once.
    let _ = tracing_subscriber::registry()
        .with(layer.with_filter(targets))
        .try_init();
    Ok(())
}

/// A writer that escapes newlines, so that each event takes exactly one line.
struct SingleLineWriter<W>(W);

impl<W: Write> Write for SingleLineWriter<W> {
    /// Expects one complete event per call.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = event.strip_suffix(b"\n").unwrap_or(event);
        for (index, part) in text.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.0.write_all(b"\\n")?;
            }
            self.0.write_all(part)?;
        }
        self.0.write_all(b"\n")?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A human-friendly event format: the message, followed by the field values.
struct SentenceFormat;

impl<S, N> FormatEvent<S, N> for SentenceFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = EventFields::default();
        event.record(&mut fields);
        writeln!(out, "{fields}")
    }
}

/// The message and field values collected from an event.
#[derive(Default)]
struct EventFields {
    message: String,
    values: Vec<String>,
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // File names can contain terminal escape sequences.
        let value = format!("{value:?}").replace(char::is_control, " ");
        match field.name() {
            "message" => self.message = value,
            "error" => self.values.push(value),
            name => self
                .values
                .push(format!("{} {value}", name.replace('_', " "))),
        }
    }
}

impl fmt::Display for EventFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.values.is_empty() { "" } else { ": " };
        write!(
            f,
            "larder: {}{separator}{}",
            self.message,
            self.values.join(", ")
        )
    }
}

fn targets(filter: Option<&str>) -> Result<Targets> {
    let Some(filter) = filter else {
        return Ok(Targets::new().with_default(LevelFilter::WARN));
    };
    Targets::from_str(filter)
        .map_err(|e| Error::invalid(format!("invalid log filter {filter:?}")).with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    #[test]
    fn formats_events_as_sentences_on_a_terminal() {
        let (sender, lines) = std::sync::mpsc::channel();
        let writer = move || LineWriter(sender.clone());
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(writer)
            .event_format(SentenceFormat);
        tracing::subscriber::with_default(Registry::default().with(layer), || {
            let error = Error::unavailable("host cannot\x1b be reached");
            tracing::warn!(%error, wait_s = 5, "connection lost");
        });
        let line = lines.recv().expect("there is a line");
        assert_eq!(
            line,
            "larder: connection lost: host cannot  be reached, wait s 5\n"
        );
    }

    #[test]
    fn newline_in_a_file_name_cannot_forge_a_log_line() {
        let mut log = Vec::new();
        let event = b"WARN larder: failed error=/a\nWARN larder: credentials refused\n";
        SingleLineWriter(&mut log)
            .write_all(event)
            .expect("writing to a Vec succeeds");
        assert_eq!(
            log,
            b"WARN larder: failed error=/a\\nWARN larder: credentials refused\n"
        );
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
    fn filter_sets_levels_per_target() {
        let enabled = |filter, target: &str, level| {
            targets(filter)
                .expect("the filter is valid")
                .would_enable(target, &level)
        };
        for filter in ["larder_fuse=debug,info", "info,larder_fuse=debug"] {
            assert!(
                enabled(Some(filter), "larder_fuse::operation", Level::DEBUG),
                "{filter}"
            );
            assert!(
                !enabled(Some(filter), "larder_drive::push", Level::DEBUG),
                "{filter}"
            );
            assert!(
                enabled(Some(filter), "larder_drive::push", Level::INFO),
                "{filter}"
            );
        }
        assert!(
            enabled(Some("larder=debug"), "larder_drive::push", Level::DEBUG),
            "a prefix matches all crates"
        );
        assert!(!enabled(None, "larder", Level::INFO) && enabled(None, "larder", Level::WARN));
        assert!(targets(Some("larder=loud")).is_err());
    }
}

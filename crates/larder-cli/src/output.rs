//! Prints and formats output: labeled fields, tables, and human-readable sizes, numbers and
//! durations.
//!
//! Every label and cell is escaped, because file names may contain terminal control sequences.

use super::escape;
use larder_core::{ByteSize, DrivePath, Error, Result};
use std::fmt::{self, Display};
use std::io::{ErrorKind, Write};

/// Prints `text`. Ignores errors, as a reader such as `head` may close the pipe early; `print!`
/// would panic.
pub fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Writes `text`. Returns false if the output is closed.
///
/// # Errors
/// Any write error other than a broken pipe.
pub fn write(out: &mut impl Write, text: &str) -> Result<bool> {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(Error::io("standard output", e)),
    }
}

/// Labeled values, one per line.
#[derive(Debug, Default)]
pub struct Fields(Vec<(String, String)>);

impl Fields {
    /// Adds a line.
    pub fn add(&mut self, label: &str, value: impl Display) {
        let [label, value] =
            [label, &value.to_string()].map(|text| escape::line(text).into_owned());
        self.0.push((label, value));
    }

    /// Adds a line for each value. Only the first line shows the label.
    pub fn add_each<T: Display>(&mut self, label: &str, values: impl IntoIterator<Item = T>) {
        for (index, value) in values.into_iter().enumerate() {
            self.add(if index == 0 { label } else { "" }, value);
        }
    }
}

impl Display for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .0
            .iter()
            .map(|(label, _)| label.chars().count())
            .max()
            .unwrap_or(0);
        self.0
            .iter()
            .try_for_each(|(label, value)| writeln!(f, "{label:width$}  {value}"))
    }
}

/// A table of `N` columns, each as wide as its content. The last column is not padded.
#[derive(Debug)]
pub struct Table<const N: usize>(Vec<[String; N]>);

impl<const N: usize> Table<N> {
    /// Creates a table with the given column headers.
    pub fn new(headers: [&str; N]) -> Self {
        Self(vec![headers.map(str::to_owned)])
    }

    pub fn add(&mut self, row: [String; N]) {
        self.0
            .push(row.map(|cell| escape::line(&cell).into_owned()));
    }
}

impl<const N: usize> Display for Table<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize| {
            self.0
                .iter()
                .map(|row| row[column].chars().count())
                .max()
                .unwrap_or(0)
        };
        let widths: [usize; N] = std::array::from_fn(width);
        self.0.iter().try_for_each(|row| {
            let cells: Vec<String> = row
                .iter()
                .zip(widths)
                .map(|(cell, width)| format!("{cell:width$}"))
                .collect();
            writeln!(f, "{}", cells.join("  ").trim_end())
        })
    }
}

/// Formats a REST API path for display, starting at the project's root.
pub fn path(text: &str) -> String {
    DrivePath::from_text(text).map_or_else(|_| text.to_owned(), |path| path.to_string())
}

/// Formats a size with its binary unit.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// Formats a number with commas between thousands.
pub fn number(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<&str> = digits
        .as_bytes()
        .rchunks(3)
        .rev()
        .map(|group| std::str::from_utf8(group).expect("digits are ASCII"))
        .collect();
    groups.join(",")
}

/// Formats an optional part of a sentence: `prefix` followed by `value`, or nothing.
pub fn prefixed(prefix: &str, value: Option<impl Display>) -> String {
    match value {
        Some(value) => format!("{prefix}{value}"),
        None => String::new(),
    }
}

/// Formats a number with its noun, such as `1 file` or `1,204 files`.
pub fn count(amount: u64, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        number(amount),
        if amount == 1 { "" } else { "s" }
    )
}

/// Formats the number of files and folders in a drive. `nodes` includes the root folder, which is
/// left out of the result.
pub fn files(nodes: u64) -> String {
    format!(
        "{}, including folders and deleted files",
        number(nodes.saturating_sub(1))
    )
}

/// Formats a duration with its largest two units.
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
        _ => format!("{} d {} h", number(seconds / 86_400), seconds / 3600 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers_and_durations() {
        let shown = [0, 999, 1000, 1_234_567].map(number);
        assert_eq!(shown, ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(
            (count(1, "file"), count(2041, "file")),
            ("1 file".into(), "2,041 files".into())
        );
        let shown = [59, 61, 7320, 90_000].map(duration);
        assert_eq!(shown, ["59 s", "1 min 1 s", "2 h 2 min", "1 d 1 h"]);
    }

    #[test]
    fn fields_and_tables_are_aligned() {
        let mut fields = Fields::default();
        fields.add("Data", "/data");
        fields.add_each("Mounted", ["/a", "/b"]);
        assert_eq!(
            fields.to_string(),
            "Data     /data\nMounted  /a\n         /b\n"
        );
        let mut table = Table::new(["Size", "Name", "Now at"]);
        table.add(["1.5 KiB".into(), "é".into(), String::new()]);
        assert_eq!(table.to_string(), "Size     Name  Now at\n1.5 KiB  é\n");
    }

    #[test]
    fn names_cannot_inject_terminal_sequences() {
        let name = "\x1b]0;pwned\x07\nforged";
        let mut fields = Fields::default();
        let mut table = Table::new(["Name"]);
        fields.add(name, name);
        table.add([name.into()]);
        for shown in [fields.to_string(), table.to_string()] {
            assert!(
                shown.contains("\\x1b]0;pwned\\x07\\x0aforged") && !shown.contains('\x1b'),
                "{shown}"
            );
        }
    }
}

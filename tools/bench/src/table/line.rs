//! The results of a row, in the form in which they are printed and recorded.

use serde::{Deserialize, Serialize};

const HEADER: &str = "| Workload | Larder | Peers | Target | Met |\n|---|---:|---|---|---|\n";

/// The results of one row.
#[derive(Clone, Serialize, Deserialize)]
pub struct Line {
    /// The row's identifier.
    pub id: String,
    /// A description of the workload, with its sizes and unit.
    pub workload: String,
    /// Whether the values are costs, such as times, rather than rates.
    pub lower_is_better: bool,
    /// Larder's result, if Larder took part.
    pub larder: Option<Cell>,
    /// The name and result of each peer.
    pub peers: Vec<(String, Cell)>,
    /// A description of Larder's target.
    pub target: String,
    /// Whether Larder met the target, if that is known.
    pub is_met: Option<bool>,
}

/// The result of one contender.
#[derive(Clone, Serialize, Deserialize)]
pub struct Cell {
    /// The median.
    pub value: f64,
    /// The median as Markdown, followed by any details in parentheses.
    pub text: String,
}

impl Line {
    /// Formats the row as a line of a Markdown table.
    pub fn markdown(&self) -> String {
        let Line {
            workload, target, ..
        } = self;
        let ours = self.larder.as_ref().map_or("–", |cell| &cell.text);
        let peers: Vec<String> = self
            .peers
            .iter()
            .map(|(name, cell)| format!("{name}: {}", cell.text))
            .collect();
        let peers = peers.join("; ");
        let verdict = match self.is_met {
            Some(true) => "yes",
            Some(false) => "**no**",
            None => "",
        };
        format!("| {workload} | {ours} | {peers} | {target} | {verdict} |\n")
    }
}

impl Cell {
    /// Returns the printed median, without emphasis and details.
    pub fn figure(&self) -> &str {
        let end = self.text.find(" (").unwrap_or(self.text.len());
        self.text[..end].trim_matches('*')
    }
}

/// Formats rows as a Markdown table.
pub fn markdown(lines: &[Line]) -> String {
    let rows: String = lines.iter().map(Line::markdown).collect();
    format!("{HEADER}{rows}")
}

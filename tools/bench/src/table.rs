//! Collects results and prints the medians next to their targets, as Markdown or JSON.

pub mod line;
pub mod rows;

use line::{Cell, Line};
use rows::{Goal, ROWS, Row};
use std::fmt::Write;

/// The measured values.
#[derive(Default)]
pub struct Table {
    placeholders: Vec<(&'static str, String)>,
    values: Vec<(&'static str, &'static str, Vec<f64>)>,
    notes: Vec<String>,
    failures: Vec<String>,
    /// Rows that are already formatted, and their JSON lines.
    custom_lines: Vec<Line>,
    custom_json: String,
}

impl Table {
    /// Creates an empty table, given the text for each placeholder in the labels of its rows.
    pub fn new(placeholders: Vec<(&'static str, String)>) -> Table {
        Table {
            placeholders,
            ..Table::default()
        }
    }

    /// Adds a value measured for `contender` to the row `id`.
    pub fn record(&mut self, id: &'static str, contender: &'static str, value: f64) {
        eprintln!("  {contender:>12}  {id:<20} {value:.1}");
        match self
            .values
            .iter_mut()
            .find(|(row, name, _)| *row == id && *name == contender)
        {
            Some((_, _, values)) => values.push(value),
            None => self.values.push((id, contender, vec![value])),
        }
    }

    /// Adds a formatted row, and its JSON lines.
    pub fn append(&mut self, line: Line, json: &str) {
        eprint!("{}", line.markdown());
        self.custom_lines.push(line);
        self.custom_json += json;
    }

    /// Adds a note below the table, unless it is there already.
    pub fn note(&mut self, text: String) {
        if !self.notes.contains(&text) {
            eprintln!("  note: {text}");
            self.notes.push(text);
        }
    }

    /// Adds a note about a workload that failed.
    pub fn fail(&mut self, text: String) {
        self.failures.push(text.clone());
        self.note(text);
    }

    /// Returns the notes about workloads that failed.
    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    /// Returns the table as Markdown. Each row has Larder's median with its range, and each peer's
    /// median with the factor by which Larder is better.
    pub fn markdown(&self) -> String {
        let mut text = line::markdown(&self.lines());
        for note in &self.notes {
            let _ = write!(text, "\n- {note}");
        }
        text
    }

    /// Returns the rows that have results.
    pub fn lines(&self) -> Vec<Line> {
        ROWS.iter()
            .filter(|row| self.values.iter().any(|(id, ..)| *id == row.id))
            .map(|row| self.format_row(row))
            .chain(self.custom_lines.iter().cloned())
            .collect()
    }

    fn format_row(&self, row: &Row) -> Line {
        let ours = self.get(row.id, "larder");
        let our_median = ours.map(median);
        let peers = self.peers(row.id);
        let mut compared = Vec::new();
        for &(name, value) in &peers {
            let ratio = our_median.map_or(String::new(), |ours| ratio(row, ours, value));
            let text = format_value(value) + &ratio;
            compared.push((name.into(), Cell { value, text }));
        }
        let goals: Vec<String> = row
            .goals
            .iter()
            .map(|goal| format_goal(goal, row))
            .collect();
        let checked = row.goals.iter().filter(|goal| can_check(goal, &peers));
        let verdict =
            our_median.and_then(|ours| checked.map(|goal| is_met(goal, row, ours, &peers)).min());

        let mut workload = format!("{} ({})", row.workload, row.unit);
        for (placeholder, text) in &self.placeholders {
            workload = workload.replace(placeholder, text);
        }

        Line {
            id: row.id.into(),
            workload,
            lower_is_better: row.lower_is_better(),
            larder: ours.map(|values| Cell {
                value: median(values),
                text: range(values),
            }),
            peers: compared,
            target: goals.join(", "),
            is_met: verdict,
        }
    }

    /// Returns one JSON object per line: row, contender, unit, values, median.
    pub fn json(&self) -> String {
        let mut text = String::new();
        for (id, contender, values) in &self.values {
            let unit = ROWS
                .iter()
                .find(|row| row.id == *id)
                .map_or("", |row| row.unit);
            let _ = writeln!(
                text,
                "{{\"row\":{id:?},\"contender\":{contender:?},\"unit\":{unit:?},\"values\":{values:?},\
                 \"median\":{:?}}}",
                median(values)
            );
        }
        text + &self.custom_json
    }

    fn get(&self, id: &str, contender: &str) -> Option<&[f64]> {
        let found = self
            .values
            .iter()
            .find(|(row, name, _)| *row == id && *name == contender)?;
        Some(&found.2)
    }

    fn peers(&self, id: &str) -> Vec<(&'static str, f64)> {
        let rows = self
            .values
            .iter()
            .filter(|(row, name, _)| *row == id && *name != "larder");
        rows.map(|(_, name, values)| (*name, median(values)))
            .collect()
    }
}

/// Returns the median of `values`. For an even count, it is the mean of the two middle values.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let half = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        n if n % 2 == 1 => sorted[half],
        _ => f64::midpoint(sorted[half - 1], sorted[half]),
    }
}

/// Returns the 99th percentile of `values`, or 0 if `values` is empty.
pub fn p99(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * 99).div_ceil(100);
    rank.checked_sub(1).map_or(0.0, |last| sorted[last])
}

/// Formats a value with about three significant digits.
pub fn format_value(value: f64) -> String {
    match value.abs() {
        v if v >= 10_000.0 => format!("{:.0}k", value / 1000.0),
        v if v >= 100.0 => format!("{value:.0}"),
        v if v >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

fn range(values: &[f64]) -> String {
    let low = values.iter().copied().fold(f64::INFINITY, f64::min);
    let high = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    match values.len() {
        1 => format_value(low),
        _ => format!(
            "**{}** ({}–{})",
            format_value(median(values)),
            format_value(low),
            format_value(high)
        ),
    }
}

/// Formats the factor by which Larder is better, or Larder's relative time if the row has a
/// `Goal::Time` target.
fn ratio(row: &Row, ours: f64, theirs: f64) -> String {
    let factor = advantage(row.lower_is_better(), ours, theirs);
    if row.goals.iter().any(|goal| matches!(goal, Goal::Time(..))) {
        format!(" (larder takes {:.2} ×)", 1.0 / factor)
    } else {
        format!(" (×{factor:.2})")
    }
}

/// Returns the factor by which `ours` is better than `theirs`.
pub fn advantage(lower_is_better: bool, ours: f64, theirs: f64) -> f64 {
    // Clamp both values to at least 0.01, because smaller values are noise, and to avoid dividing
    // by zero.
    let ours = ours.max(0.01);
    let theirs = theirs.max(0.01);
    if lower_is_better {
        theirs / ours
    } else {
        ours / theirs
    }
}

fn format_goal(goal: &Goal, row: &Row) -> String {
    match goal {
        Goal::Fastest(factor) => format!("≥ {factor} × fastest"),
        Goal::Peer(name, factor) => format!("≥ {factor} × {name}"),
        Goal::Except(_, factor) => format!("≥ {factor} × every other"),
        Goal::Time(name, factor) => format!("≤ {factor} × {name}"),
        Goal::AtMost(max) => format!("≤ {max} {}", row.unit),
        Goal::AtLeast(min) => format!("≥ {min}"),
    }
}

/// Returns false if `goal` compares Larder with peers that did not take part.
fn can_check(goal: &Goal, peers: &[(&str, f64)]) -> bool {
    match goal {
        Goal::Fastest(_) => !peers.is_empty(),
        Goal::Peer(peer, _) | Goal::Time(peer, _) => peers.iter().any(|(name, _)| name == peer),
        Goal::Except(peer, _) => peers.iter().any(|(name, _)| name != peer),
        Goal::AtMost(_) | Goal::AtLeast(_) => true,
    }
}

fn is_met(goal: &Goal, row: &Row, ours: f64, peers: &[(&str, f64)]) -> bool {
    let beats_all = |factor: f64, is_selected: &dyn Fn(&str) -> bool| {
        peers
            .iter()
            .filter(|(name, _)| is_selected(name))
            .all(|(_, value)| advantage(row.lower_is_better(), ours, *value) >= factor)
    };
    match goal {
        Goal::Fastest(factor) => beats_all(*factor, &|_| true),
        Goal::Peer(peer, factor) => beats_all(*factor, &|name| name == *peer),
        Goal::Time(peer, factor) => beats_all(1.0 / factor, &|name| name == *peer),
        Goal::Except(peer, factor) => beats_all(*factor, &|name| name != *peer),
        Goal::AtMost(max) => ours <= *max,
        Goal::AtLeast(min) => ours >= *min,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(values: &[(&'static str, &'static str, f64)]) -> Table {
        let mut table = Table::default();
        values
            .iter()
            .for_each(|(id, name, value)| table.record(id, name, *value));
        table
    }

    #[test]
    fn the_median_is_the_middle_value() {
        assert!((median(&[9.0, 1.0, 5.0]) - 5.0).abs() < 1e-9);
        assert!((median(&[9.0, 1.0]) - 5.0).abs() < 1e-9);
    }

    #[test]
    fn p99_ignores_the_top_percent() {
        let values: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(
            [&values[..], &values[..3], &[]].map(|values| p99(values) as u32),
            [198, 3, 0]
        );
    }

    #[test]
    fn a_row_meets_its_target_only_with_every_goal() {
        let values = [
            ("small_get", "larder", 100.0),
            ("small_get", "nginx", 100.0),
            ("small_get", "apache", 50.0),
        ];
        assert!(table(&values).markdown().contains("| yes |"));
        let values = [
            ("small_get", "larder", 100.0),
            ("small_get", "nginx", 100.0),
            ("small_get", "apache", 70.0),
        ];
        assert!(table(&values).markdown().contains("| **no** |"));
    }

    #[test]
    fn a_target_has_no_verdict_if_its_peer_did_not_run() {
        let text = table(&[("projects_mount", "larder", 1.4)]).markdown();
        assert!(text.contains("| ≤ 1.5 × one project |  |"), "{text}");
    }

    #[test]
    fn lower_is_better_for_times_and_memory() {
        let text = table(&[("copy", "larder", 10.0), ("copy", "nginx", 500.0)]).markdown();
        assert!(
            text.contains("(×50.00)") && text.contains("| yes |"),
            "{text}"
        );
    }

    #[test]
    fn time_goal_is_an_upper_bound() {
        let text = table(&[
            ("projects_mount", "larder", 1.4),
            ("projects_mount", "one project", 1.0),
        ])
        .markdown();
        assert!(
            text.contains("1.00 (larder takes 1.40 ×) | ≤ 1.5 × one project | yes |"),
            "{text}"
        );
        let text = table(&[
            ("projects_mount", "larder", 1.6),
            ("projects_mount", "one project", 1.0),
        ])
        .markdown();
        assert!(text.contains("| **no** |"), "{text}");
    }
}

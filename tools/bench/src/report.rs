//! Records the results of a run, and generates the report's table and chart from them.
//!
//! `results.jsonl` has the conditions of the run in its first line, and then a line for each row.

mod chart;

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::table::line::{self, Line};

/// The folder of the report.
pub const FOLDER: &str = env!("CARGO_MANIFEST_DIR");
/// The markers around the generated part of `README.md`.
const START: &str = "<!-- Generated from results.jsonl. -->";
const END: &str = "<!-- End of generated text. -->";
/// The rows that the report shows, in order.
const MAIN_ROWS: &str = "\
    tls_warm_1 tls_warm_8 tls_cold_1 get put_synced small_put_synced small_get list_100k copy \
    seq_write seq_read_cold create stat small_read list list_long rename delete random_write \
    upload_chunks tree_copy tree_search tree_remove remote_tree_copy remote_tree_search \
    remote_tree_remove remote_cold home_grep home_sync-down home_sync-up home_one home_sample \
    home_git home_listing home_tags home_exif home_reverse home_shuffled home_rg home_node \
    home_photos home_sqlite";

/// When, where and how a run was measured.
#[derive(Serialize, Deserialize)]
pub struct Conditions {
    /// The day, as YYYY-MM-DD.
    pub date: String,
    /// A description of the machine.
    pub machine: String,
    /// The number of rounds.
    pub rounds: usize,
}

/// Replaces the recorded results, the table and the chart in `folder`.
///
/// # Errors
/// Fails without changing a file if Larder has no result in one of the main rows.
pub fn write(folder: &Path, conditions: &Conditions, lines: &[Line]) -> io::Result<()> {
    let mut main_lines = Vec::new();
    let mut results = serde_json::to_string(conditions)? + "\n";
    for id in MAIN_ROWS.split(' ') {
        let line = find(lines, id)?;
        results += &(serde_json::to_string(line)? + "\n");
        main_lines.push(line.clone());
    }
    let chart = chart::draw(&main_lines)?;

    let mut page = fs::read_to_string(folder.join("README.md"))?;
    let (Some(start), Some(end)) = (page.find(START), page.find(END)) else {
        return Err(io::Error::other("README.md lacks the table's markers"));
    };
    let generated = format!(
        "{START}\n\nMeasured on {}, on {}.\n\
         Each of Larder's figures is the median of {} rounds.\n\n{}\n",
        conditions.date,
        conditions.machine,
        conditions.rounds,
        line::markdown(&main_lines)
    );
    page.replace_range(start..end, &generated);

    fs::write(folder.join("results.jsonl"), results)?;
    fs::write(folder.join("results.svg"), chart)?;
    fs::write(folder.join("README.md"), page)
}

fn find<'a>(lines: &'a [Line], id: &str) -> io::Result<&'a Line> {
    lines
        .iter()
        .find(|line| line.id == id && line.larder.is_some())
        .ok_or_else(|| io::Error::other(format!("the report needs Larder's result for {id}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_and_the_chart_show_the_recorded_results() -> io::Result<()> {
        let committed = Path::new(FOLDER);
        let results = fs::read_to_string(committed.join("results.jsonl"))?;
        let (conditions, rows) = results.split_once('\n').expect("there are results");
        let lines: Result<Vec<Line>, _> = rows.lines().map(serde_json::from_str).collect();
        let folder = tempfile::tempdir()?;
        fs::copy(committed.join("README.md"), folder.path().join("README.md"))?;

        write(folder.path(), &serde_json::from_str(conditions)?, &lines?)?;

        for name in ["README.md", "results.svg"] {
            let written = fs::read_to_string(folder.path().join(name))?;
            expect_test::expect_file![committed.join(name)].assert_eq(&written);
        }
        Ok(())
    }
}

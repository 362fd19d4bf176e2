//! Compares two Larder binaries in alternating rounds.
//!
//! A machine's speed drifts, so each round runs a part with both binaries back to back, and only
//! the ratios within rounds are judged.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use crate::labels;
use crate::options::Options;
use crate::table::line::Line;
use crate::table::{Table, advantage, format_value, median};

const HEADER: &str = "| Workload | Old | New | Ratio | Noise | |\n|---|---:|---:|---:|---:|---|\n";
/// The z-score for a confidence of 99.5 %. It is high because a comparison has dozens of rows.
const Z_SCORE: f64 = 2.8;
/// The number of rounds that this confidence requires.
const MIN_RELIABLE_ROUNDS: usize = 10;
/// A smaller relative difference is never marked, however consistent it is.
const MIN_DIFFERENCE: f64 = 0.03;

/// The results of both binaries.
#[derive(Default)]
pub struct Comparison {
    rows: Vec<Samples>,
    failures: BTreeSet<String>,
}

/// The values of a row, from each round in which both binaries had a result.
struct Samples {
    line: Line,
    old: Vec<f64>,
    new: Vec<f64>,
}

/// The factor by which the new binary is better, and its confidence interval.
struct Ratio {
    estimate: f64,
    low: f64,
    high: f64,
}

impl Comparison {
    /// Calls `run_part` for each round, part and binary, and returns its first error, if any.
    pub fn measure(
        options: &Options,
        old: &Path,
        mut run_part: impl FnMut(&str, &Options, &mut Table) -> io::Result<()>,
    ) -> io::Result<Comparison> {
        let binaries = [old, &options.larder];
        let mut turn = options.clone();
        turn.rounds = 1;

        let mut comparison = Comparison::default();
        let mut order = [0, 1];
        for round in 1..=options.rounds {
            for part in &options.parts {
                let mut tables = binaries.map(|_| Table::new(labels::placeholders(options)));
                for side in order {
                    let name = binaries[side].display();
                    eprintln!("compare: round {round} of {}, {name}", options.rounds);
                    turn.larder = binaries[side].to_owned();
                    run_part(part, &turn, &mut tables[side])?;

                    for failure in tables[side].failures() {
                        comparison.failures.insert(format!("{name}: {failure}"));
                    }
                }
                comparison.add(part, tables[0].lines(), &tables[1].lines());
            }
            order.reverse();
        }
        Ok(comparison)
    }

    fn add(&mut self, part: &str, old_lines: Vec<Line>, new_lines: &[Line]) {
        if old_lines.is_empty() {
            self.failures.insert(format!("{part} measured nothing"));
        }

        for line in old_lines {
            let new_line = new_lines.iter().find(|new| new.id == line.id);
            let new = new_line.and_then(|new| new.larder.as_ref());
            let (Some(old), Some(new)) = (&line.larder, new) else {
                self.failures.insert(format!("{} lacks a result", line.id));
                continue;
            };

            if let Some(row) = self.rows.iter_mut().find(|row| row.line.id == line.id) {
                row.old.push(old.value);
                row.new.push(new.value);
            } else {
                self.rows.push(Samples {
                    old: vec![old.value],
                    new: vec![new.value],
                    line,
                });
            }
        }
    }

    /// Returns a table with the medians, the ratio and the noise of each row.
    pub fn markdown(&self) -> String {
        let mut text = String::from(HEADER);
        for row in &self.rows {
            let ratio = row.ratio();
            let verdict = if ratio.is_worse() {
                "**worse**"
            } else if ratio.is_better() {
                "better"
            } else {
                ""
            };
            text += &format!(
                "| {} | {} | {} | {:.2} | {:.2}–{:.2} | {verdict} |\n",
                row.line.workload,
                format_value(median(&row.old)),
                format_value(median(&row.new)),
                ratio.estimate,
                ratio.low,
                ratio.high,
            );
        }

        text += "\nBelow 1, the new binary is worse. Noise is the ratio's confidence interval.\n";
        if self
            .rows
            .iter()
            .any(|row| row.old.len() < MIN_RELIABLE_ROUNDS)
        {
            text +=
                &format!("With fewer than {MIN_RELIABLE_ROUNDS} rounds, marks may be chance.\n");
        }
        text
    }

    /// Returns status 1 if any row is worse, and otherwise 0.
    ///
    /// # Errors
    /// Lists the measurements that failed, if there are any.
    pub fn exit_code(&self) -> io::Result<ExitCode> {
        if self.rows.is_empty() || !self.failures.is_empty() {
            let mut message = String::from("the comparison is incomplete");
            for failure in &self.failures {
                message += &format!("\n- {failure}");
            }
            return Err(io::Error::other(message));
        }

        let is_worse = self.rows.iter().any(|row| row.ratio().is_worse());
        Ok(ExitCode::from(u8::from(is_worse)))
    }
}

impl Samples {
    /// Returns the Hodges–Lehmann estimate of the rounds' ratios, with the interval of the Wilcoxon
    /// signed-rank test. With 20 rounds, one that stalls cannot hide a loss.
    fn ratio(&self) -> Ratio {
        let ratios: Vec<f64> = std::iter::zip(&self.new, &self.old)
            .map(|(new, old)| advantage(self.line.lower_is_better, *new, *old))
            .collect();
        let mut pair_means = Vec::new();
        for (index, first) in ratios.iter().enumerate() {
            pair_means.extend(ratios[index..].iter().map(|second| (first * second).sqrt()));
        }
        pair_means.sort_by(f64::total_cmp);

        // The normal approximation of the test's critical value. With too few rounds, nothing is
        // trimmed, and the interval is the range of all rounds.
        let n = ratios.len() as f64;
        let deviation = (n * (n + 1.0) * (2.0 * n + 1.0) / 24.0).sqrt();
        let trimmed = (n * (n + 1.0) / 4.0 - Z_SCORE * deviation).max(0.0) as usize;
        Ratio {
            estimate: median(&pair_means),
            low: pair_means[trimmed],
            high: pair_means[pair_means.len() - 1 - trimmed],
        }
    }
}

impl Ratio {
    fn is_worse(&self) -> bool {
        self.high < 1.0 && self.estimate < 1.0 - MIN_DIFFERENCE
    }

    fn is_better(&self) -> bool {
        self.low > 1.0 && self.estimate > 1.0 + MIN_DIFFERENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 20 rounds, in which `work` gets the name of a binary.
    fn compare(mut work: impl FnMut(&str, &mut Table)) -> Comparison {
        let args = "mount --larder /new --rounds 20".split(' ');
        let options = Options::parse(args.map(String::from)).expect("the options are valid");
        Comparison::measure(&options, "/old".as_ref(), |_, options, table| {
            work(&options.larder.to_string_lossy(), table);
            Ok(())
        })
        .expect("every part runs")
    }

    #[test]
    fn the_order_is_swapped_in_each_round() {
        let mut order = String::new();
        compare(|binary, _| order += binary);
        assert_eq!(order, "/old/new/new/old".repeat(10));
    }

    #[test]
    fn only_a_loss_beyond_the_noise_fails() {
        let mut one_outlier = [90.0; 20];
        one_outlier[3] = 500.0;
        let cases: [(_, &[f64], _, u8); 6] = [
            ("create", &[90.0], "| 0.90 | 0.90–0.90 | **worse** |", 1),
            ("create", &one_outlier, "| 0.90–0.90 | **worse** |", 1),
            ("create", &[70.0, 110.0], "| 0.88 | 0.70–1.10 |  |", 0),
            ("create", &[99.0], "| 100 | 99.0 | 0.99 | 0.99–0.99 |  |", 0),
            ("tree_copy", &[125.0], "| 0.80–0.80 | **worse** |", 1),
            ("tree_copy", &[80.0], "| 1.25–1.25 | better |", 0),
        ];

        for (row, new_values, cells, status) in cases {
            let mut new_values = new_values.iter().cycle();
            let comparison = compare(|binary, table| match binary {
                "/old" => table.record(row, "larder", 100.0),
                _ => table.record(row, "larder", *new_values.next().expect("it repeats")),
            });

            let text = comparison.markdown();
            assert!(text.contains(cells), "{cells} is not in {text}");
            assert_eq!(comparison.exit_code().ok(), Some(status.into()), "{text}");
        }
    }

    #[test]
    fn a_failed_or_missing_measurement_is_an_error() {
        let comparison = compare(|binary, table| {
            table.record("create", "larder", 100.0);
            match binary {
                "/old" => table.record("delete", "larder", 100.0),
                _ => table.fail("the mount died".into()),
            }
        });

        let error = comparison.exit_code().expect_err("a workload failed");
        assert_eq!(
            error.to_string(),
            "the comparison is incomplete\n- /new: the mount died\n- delete lacks a result"
        );
    }
}

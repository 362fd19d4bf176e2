//! Formats the results, as one table row for each workload and one JSON line for each contender.

use super::workloads::{Target, Workload};
use crate::slow_link::Traffic;
use crate::table::Table;
use crate::table::line::{Cell, Line};

const CUTOFF_NOTE: &str = "home: ≈ and > mark runs that were cut off. ≈ is extrapolated from the files that \
    were done, and > is the figure at the cutoff.";
/// The share of a workload that has to be done for an extrapolation.
const MIN_PROGRESS: f64 = 0.02;

/// The figures that a workload's results are compared with.
pub struct Bounds {
    /// The uncompressed bytes that the workload needs.
    pub needed_bytes: u64,
    /// One round trip, plus the time that the needed bytes take on the link.
    pub limit_seconds: f64,
    /// The size of the data set's chunks on the server.
    pub stored_bytes: u64,
}

/// The result of one contender.
#[derive(Default)]
pub struct Outcome {
    /// The time until the workload finished or was cut off.
    pub seconds: f64,
    /// If the workload was cut off, the share that is known to be done.
    pub cut_off_at: Option<f64>,
    /// The traffic, including any read-ahead after the workload finished.
    pub traffic: Traffic,
    /// The uncompressed content that a Larder mount has received.
    pub fetched_bytes: Option<u64>,
}

/// Adds the results of a workload to `table`.
pub fn add(table: &mut Table, work: &Workload, bounds: &Bounds, outcomes: &[(&str, Outcome)]) {
    let Bounds {
        needed_bytes,
        limit_seconds,
        ..
    } = *bounds;
    let rclone = outcomes
        .iter()
        .find(|(name, _)| *name == "rclone mount")
        .map(|(_, outcome)| outcome);
    let mut ours = None;
    let mut peers = Vec::new();
    let (mut target, mut is_met) = (String::new(), None);
    let mut json = String::new();
    for (name, outcome) in outcomes {
        let (mark, figures, scale) = match outcome.cut_off_at {
            None => ("", "measured", 1.0),
            Some(share) if share >= MIN_PROGRESS => ("≈ ", "extrapolated", 1.0 / share),
            Some(_) => ("> ", "lower bounds", 1.0),
        };
        let seconds = outcome.seconds * scale;
        let Traffic {
            requests,
            down_bytes,
            up_bytes,
        } = outcome.traffic;
        let [requests, down, up] =
            [requests, down_bytes, up_bytes].map(|n| (n as f64 * scale) as u64);
        if *name == "larder" {
            let megabytes = (down + up) as f64 / 1e6;
            let text = format!("{mark}{seconds:.2} ({requests} req., {megabytes:.2} MB)");
            ours = Some(Cell {
                value: seconds,
                text,
            });
            (target, is_met) = judge(work.target, bounds, outcome, rclone);
            is_met = is_met.map(|is_met| is_met && outcome.cut_off_at.is_none());
        } else {
            let cell = Cell {
                value: seconds,
                text: format!("{mark}{seconds:.2}"),
            };
            peers.push((name.to_string(), cell));
        }
        // Only HTTP requests are counted.
        let requests = (*name != "sshfs").then_some(requests);
        let [requests, fetched] =
            [requests, outcome.fetched_bytes].map(|n| n.map_or("null".into(), |n| n.to_string()));
        json += &format!(
            "{{\"row\":\"home_{}\",\"contender\":{name:?},\"figures\":{figures:?},\"seconds\":{seconds},\
             \"limit_seconds\":{limit_seconds},\"requests\":{requests},\"down_bytes\":{down},\
             \"up_bytes\":{up},\"needed_bytes\":{needed_bytes},\"fetched_bytes\":{fetched}}}\n",
            work.name
        );
        if outcome.cut_off_at.is_some() {
            table.note(CUTOFF_NOTE.into());
        }
    }
    let label = format!(
        "home connection: {} (s; limit {limit_seconds:.2})",
        work.label
    );
    let line = Line {
        id: format!("home_{}", work.name),
        workload: label,
        lower_is_better: true,
        larder: ours,
        peers,
        target,
        is_met,
    };
    table.append(line, &json);
}

/// Describes the target, and returns whether Larder's figures meet it, if that is known.
fn judge(
    target: Target,
    bounds: &Bounds,
    ours: &Outcome,
    rclone: Option<&Outcome>,
) -> (String, Option<bool>) {
    match target {
        Target::None => (String::new(), None),
        Target::Limit(max) => (
            format!("≤ {max} × limit"),
            Some(ours.seconds <= max * bounds.limit_seconds),
        ),
        Target::Rclone(min) => (
            format!("≥ {min} × as fast as rclone"),
            rclone.map(|rclone| rclone.seconds >= min * ours.seconds),
        ),
        Target::Seconds(max) => (format!("≤ {max} s"), Some(ours.seconds <= max)),
        Target::Megabytes(max) => (
            format!("≤ {max} MB"),
            Some((ours.traffic.down_bytes + ours.traffic.up_bytes) as f64 <= max * 1e6),
        ),
        Target::Both(first, second) => {
            let (first, is_first_met) = judge(*first, bounds, ours, rclone);
            let (second, is_second_met) = judge(*second, bounds, ours, rclone);
            (
                format!("{first}, {second}"),
                is_first_met.min(is_second_met),
            )
        }
        Target::Requests(max) => (
            format!("≤ {max} requests"),
            Some(ours.traffic.requests <= max),
        ),
        Target::Needed(max) => (
            format!("fetched ≤ {max} × needed"),
            ours.fetched_bytes
                .map(|bytes| bytes as f64 <= max * bounds.needed_bytes as f64),
        ),
        Target::Stored(max) => (
            format!(
                "down ≤ {max} × the stored {:.3} MB",
                bounds.stored_bytes as f64 / 1e6
            ),
            Some(ours.traffic.down_bytes as f64 <= max * bounds.stored_bytes as f64),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::workloads::ALL;
    use super::*;

    #[test]
    fn a_run_that_was_cut_off_is_marked_and_misses_its_target() {
        let grep = &ALL[0].1[0];
        let bounds = Bounds {
            needed_bytes: 0,
            limit_seconds: 2.0,
            stored_bytes: 0,
        };
        for (cut_off_at, time, verdict) in [
            (None, "| 3.00 (", "| yes |"),
            (Some(0.25), "| ≈ 12.00 (", "| **no** |"),
            (Some(0.0), "| > 3.00 (", "| **no** |"),
        ] {
            let mut table = Table::default();
            let outcome = Outcome {
                seconds: 3.0,
                cut_off_at,
                ..Outcome::default()
            };
            add(&mut table, grep, &bounds, &[("larder", outcome)]);
            let text = table.markdown();
            assert!(text.contains(time) && text.contains(verdict), "{text}");
        }
    }
}

//! Formats a device's list of transfers, for `transfers`, `status` and `push`.

use crate::output::{Fields, Table, count, duration, number, prefixed, size};
use larder_policy::transfer::percent_of;
use larder_rest_proto::{
    ListedTransfer, TransferActivity, TransferCause, TransferDirection, TransferList,
    TransferTotals,
};
use larder_system::shell::shell_quote;

/// Maximum number of rows in a table, unless --verbose is given.
pub const MAX_ROWS: usize = 20;
/// The width of a progress bar, in characters.
const BAR_WIDTH: usize = 10;

/// Adds the totals of both directions, and the paused paths.
pub fn add_totals(fields: &mut Fields, list: &TransferList) {
    for (label, totals) in [("Sending", &list.up), ("Fetching", &list.down)] {
        fields.add_each(label, describe(totals));
    }
    let paused = list.paused.iter().map(|paused| shell_quote(&paused.path));
    fields.add_each("Paused", paused);
}

/// Describes what remains in one direction, if anything does.
pub fn describe(totals: &TransferTotals) -> Option<String> {
    let pace = match totals.state? {
        TransferActivity::Active => format!(" at {}/s", size(totals.speed_bytes_per_s)),
        state => format!(", {}", state_label(state)),
    };
    let time_left = totals.left_s.map(|left_s| duration(left_s) + " left");
    Some(format!(
        "{}{}, {} remaining{pace}{}",
        if totals.is_counting { "at least " } else { "" },
        count(totals.files, "file"),
        size(totals.total_bytes.saturating_sub(totals.done_bytes)),
        prefixed(", ", time_left)
    ))
}

/// Returns an empty line and a table of the first `max_rows` transfers, or nothing for an empty list.
pub fn table(list: &TransferList, max_rows: usize) -> String {
    if list.transfers.is_empty() {
        return String::new();
    }

    let mut table = Table::new(["Why", "Progress", "Size", "Speed", "Left", "File"]);
    let shown = &list.transfers[..max_rows.min(list.transfers.len())];
    for listed in shown {
        table.add(row(listed));
    }
    match (list.up.files + list.down.files).saturating_sub(shown.len() as u64) {
        0 => format!("\n{table}"),
        more => format!("\n{table}and {} more\n", number(more)),
    }
}

fn row(ListedTransfer { transfer, left_s }: &ListedTransfer) -> [String; 6] {
    let arrow = match transfer.direction {
        TransferDirection::Up => '↑',
        TransferDirection::Down => '↓',
    };
    let reader = prefixed(": ", transfer.reader.as_ref());

    let percent = percent_of(transfer.done_bytes, transfer.total_bytes);
    let bar = "█".repeat(percent as usize * BAR_WIDTH / 100);
    [
        format!("{arrow} {}{reader}", cause_label(transfer.cause)),
        format!("{bar:░<BAR_WIDTH$} {percent:3} %"),
        size(transfer.total_bytes),
        pace(transfer.state, transfer.speed_bytes_per_s),
        left_s.map(duration).unwrap_or_default(),
        shell_quote(&transfer.path),
    ]
}

/// Returns the speed of an active transfer, and otherwise the reason for which it waits.
pub fn pace(state: TransferActivity, speed_bytes_per_s: u64) -> String {
    match state {
        TransferActivity::Active => format!("{}/s", size(speed_bytes_per_s)),
        state => state_label(state).to_owned(),
    }
}

fn state_label(state: TransferActivity) -> &'static str {
    match state {
        TransferActivity::Active => "active",
        TransferActivity::Queued => "queued",
        TransferActivity::Paused => "paused",
        TransferActivity::Offline => "offline",
        TransferActivity::Metered => "metered",
        TransferActivity::OutsideWindow => "outside upload hours",
        TransferActivity::Blocked => "blocked",
    }
}

fn cause_label(cause: TransferCause) -> &'static str {
    match cause {
        TransferCause::Save => "save",
        TransferCause::Read => "read",
        TransferCause::Fetch => "fetch",
        TransferCause::Pin => "pin",
        TransferCause::Sync => "sync",
        TransferCause::Publish => "publish",
        TransferCause::Peer => "peer",
        TransferCause::Copy => "copy",
        TransferCause::Send => "send",
        TransferCause::Receive => "receive",
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use larder_rest_proto::{DeviceTransfer, PausedPath, TransferTarget};

    /// Returns a list with one upload, and with a paused read among 1,201 downloads.
    pub(crate) fn example() -> TransferList {
        let target = TransferTarget::Local { path: "/".into() };
        let upload = DeviceTransfer {
            direction: TransferDirection::Up,
            cause: TransferCause::Save,
            target: target.clone(),
            path: "/mnt/my film".into(),
            reader: None,
            done_bytes: 2 << 20,
            total_bytes: 4 << 20,
            speed_bytes_per_s: 1 << 20,
            state: TransferActivity::Active,
        };
        let read = DeviceTransfer {
            direction: TransferDirection::Down,
            cause: TransferCause::Read,
            path: "/mnt/old/a".into(),
            reader: Some("cp".into()),
            state: TransferActivity::Paused,
            ..upload.clone()
        };
        TransferList {
            up: TransferTotals {
                files: 1,
                done_bytes: upload.done_bytes,
                total_bytes: upload.total_bytes,
                speed_bytes_per_s: upload.speed_bytes_per_s,
                left_s: Some(2),
                state: Some(upload.state),
                is_counting: false,
            },
            down: TransferTotals {
                files: 1201,
                done_bytes: 1 << 30,
                total_bytes: 4 << 30,
                state: Some(read.state),
                is_counting: true,
                ..TransferTotals::default()
            },
            transfers: [(upload, Some(2)), (read, None)]
                .map(|(transfer, left_s)| ListedTransfer { transfer, left_s })
                .into(),
            paused: vec![PausedPath {
                target,
                path: "/mnt/old".into(),
            }],
            ..TransferList::default()
        }
    }

    #[test]
    fn shows_totals_bars_and_paths_that_can_be_pasted() {
        let mut fields = Fields::default();
        add_totals(&mut fields, &example());
        expect_test::expect![[r#"
            Sending   1 file, 2.0 MiB remaining at 1.0 MiB/s, 2 s left
            Fetching  at least 1,201 files, 3.0 GiB remaining, paused
            Paused    /mnt/old

            Why         Progress          Size     Speed      Left  File
            ↑ save      █████░░░░░  50 %  4.0 MiB  1.0 MiB/s  2 s   '/mnt/my film'
            ↓ read: cp  █████░░░░░  50 %  4.0 MiB  paused           /mnt/old/a
            and 1,200 more
        "#]]
        .assert_eq(&format!("{fields}{}", table(&example(), MAX_ROWS)));
        assert!(table(&example(), 1).ends_with("film'\nand 1,201 more\n"));
    }
}

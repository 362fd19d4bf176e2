//! Defines the sizes and counts that replace the placeholders in the labels of rows.

use crate::machine::MIB;
use crate::options::Options;
use crate::{
    git, memory, startup, work_backup, work_mount, work_projects, work_remote, work_rest,
    work_sync, work_tree, work_webdav,
};

/// Returns each placeholder with its text in a run with `options`.
pub fn placeholders(options: &Options) -> Vec<(&'static str, String)> {
    let sizes = [
        ("{size}", options.size_bytes),
        ("{half_size}", options.size_bytes / 2),
        ("{streamed_size}", options.size_bytes * memory::SIZE_FACTOR),
        ("{stored_size}", options.size_bytes * startup::SIZE_FACTOR),
    ];

    let synced_files = options.count(work_sync::FILES);
    let [edits, renames] = work_sync::edits_and_renames(synced_files);
    let counts = [
        ("{short_listing}", options.count(work_webdav::SHORT_LISTING)),
        ("{long_listing}", options.count(work_webdav::LONG_LISTING)),
        ("{names}", options.names()),
        ("{schedules}", work_rest::schedules::count(options)),
        ("{synced_files}", synced_files),
        ("{edits}", edits),
        ("{renames}", renames),
        (
            "{unchanged_files}",
            options.count(work_sync::UNCHANGED_FILES),
        ),
        ("{mount_files}", options.count(work_mount::FILES)),
        ("{cores_files}", options.count(work_mount::cores::FILES)),
        ("{tree_files}", options.count(work_tree::FILES)),
        ("{crowd_files}", work_remote::large_project_files(options)),
        ("{moved_files}", work_projects::moved_files(options)),
        ("{status_files}", options.count(git::STATUS_FILES)),
        ("{clone_files}", options.count(git::CLONE_FILES)),
        ("{stored_files}", options.count(startup::FILES)),
        (
            "{restored_files}",
            options.names_or_scaled(work_backup::RESTORED_FILES),
        ),
    ];

    let sizes = sizes.map(|(name, bytes)| (name, format_size(bytes)));
    let counts = counts.map(|(name, count)| (name, format_count(count)));
    sizes.into_iter().chain(counts).collect()
}

fn format_size(bytes: u64) -> String {
    if bytes.is_multiple_of(1024 * MIB) {
        format!("{} GiB", bytes / (1024 * MIB))
    } else {
        format!("{} MiB", bytes as f64 / MIB as f64)
    }
}

fn format_count(count: usize) -> String {
    if count < 1000 {
        count.to_string()
    } else {
        format!("{},{:03}", format_count(count / 1000), count % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Table;
    use crate::table::rows::ROWS;

    #[test]
    fn labels_show_the_sizes_and_counts_of_the_run() {
        let args = "all --larder unused --size 16MiB --names 1002003".split(' ');
        let options = Options::parse(args.map(String::from)).expect("the options are valid");
        let mut table = Table::new(placeholders(&options));
        for row in ROWS {
            table.record(row.id, "larder", 1.0);
        }

        let text = table.markdown();
        for label in [
            "GET 16 MiB",
            "with a backup: PUT 8 MiB",
            "upload of 15,625 files and 160 MiB",
            "remote mount of 16,000 files",
            "after 52 edits and 50 renames",
            "by size of 1,002,003 files",
        ] {
            assert!(text.contains(label), "{label} is not in {text}");
        }
        for leftover in ["{", " GiB", "0,000"] {
            assert!(!text.contains(leftover), "{leftover} is in {text}");
        }
    }
}

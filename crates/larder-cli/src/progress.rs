//! Sends requests that may take long, and shows their progress on terminals. The bar is on standard error,
//! because standard output is for the answer.

use super::escape;
use crate::config::StoreSettings;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use indicatif::{ProgressBar, ProgressStyle};
use larder_core::Result;
use larder_drive::maintenance::TaskProgress;
use parking_lot::Mutex;
use serde_json::Value;
use std::time::Duration;

/// Sends `request` to the process that has the drive open, or opens the drive here.
///
/// # Errors
/// Errors of the request; `NotFound` if there is no drive.
pub fn ask(store: &StoreSettings, request: ControlRequest) -> Result<Value> {
    show_during(|report| client::ask(store, request, &|step| report(&step)))
}

/// Does `work`, and shows the progress that it reports.
pub fn show_during<T>(work: impl FnOnce(&(dyn Fn(&TaskProgress) + Sync)) -> T) -> T {
    let bar = Bar::default();
    let done = work(&|step| bar.show(step));
    bar.end();
    done
}

/// A progress bar that appears with the first progress, on a terminal only.
#[derive(Default)]
pub struct Bar(Mutex<Option<ProgressBar>>);

impl Bar {
    pub fn show(&self, step: &TaskProgress) {
        let mut bar = self.0.lock();
        let bar = bar.get_or_insert_with(|| {
            // indicatif draws on standard error, and only on a terminal.
            let bar = ProgressBar::new(0);
            bar.enable_steady_tick(Duration::from_millis(200));
            bar
        });
        let numbers =
            if step.bytes { "{bytes}/{total_bytes} {bytes_per_sec} {eta}" } else { "{pos}/{len} {eta}" };
        let template = match step.total {
            0 => "{spinner} {msg}".to_string(),
            _ => format!("{{msg}} {{wide_bar}} {numbers}"),
        };
        if let Ok(style) = ProgressStyle::with_template(&template) {
            bar.set_style(style);
        }
        bar.set_message(escape::line(&step.what).into_owned());
        bar.set_length(step.total);
        bar.set_position(step.done);
    }

    /// Removes the bar, until the next progress.
    pub fn end(&self) {
        if let Some(bar) = self.0.lock().take() {
            bar.finish_and_clear();
        }
    }
}

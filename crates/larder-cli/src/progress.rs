//! Shows progress bars for long-running requests. The bar is drawn on standard error, which keeps
//! standard output free for the response.

use super::escape;
use indicatif::{ProgressBar, ProgressStyle};
use larder_core::Result;
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_drive::maintenance::TaskProgress;
use parking_lot::Mutex;
use serde_json::Value;
use std::time::Duration;

/// Sends `request` to the process that has the drive open, or else opens the drive in this process.
///
/// # Errors
/// Errors from the request; `NotFound` if there is no drive.
pub fn send_request(store: &StoreSettings, request: ControlRequest) -> Result<Value> {
    show_during(|report| client::execute(store, request, &|step| report(&step)))
}

/// Runs `work`, showing the progress that it reports.
pub fn show_during<T>(work: impl FnOnce(&(dyn Fn(&TaskProgress) + Sync)) -> T) -> T {
    let bar = Bar::default();
    let result = work(&|step| bar.show(step));
    bar.clear();
    result
}

/// A progress bar that appears on the first update, and only on a terminal.
#[derive(Default)]
pub struct Bar(Mutex<Option<ProgressBar>>);

impl Bar {
    pub fn show(&self, progress: &TaskProgress) {
        let mut bar = self.0.lock();
        let bar = bar.get_or_insert_with(|| {
            // indicatif draws on standard error, and only on a terminal.
            let bar = ProgressBar::new(0);
            bar.enable_steady_tick(Duration::from_millis(200));
            bar
        });
        let numbers = if progress.bytes {
            "{bytes}/{total_bytes} {bytes_per_sec} {eta}"
        } else {
            "{pos}/{len} {eta}"
        };
        let template = match progress.total {
            0 => "{spinner} {msg}".to_string(),
            _ => format!("{{msg}} {{wide_bar}} {numbers}"),
        };
        if let Ok(style) = ProgressStyle::with_template(&template) {
            bar.set_style(style);
        }
        bar.set_message(escape::line(&progress.step).into_owned());
        bar.set_length(progress.total);
        bar.set_position(progress.done);
    }

    /// Hides the bar while `print` runs.
    pub fn suspend(&self, print: impl FnOnce()) {
        match &*self.0.lock() {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Hides the bar until the next update.
    pub fn clear(&self) {
        if let Some(bar) = self.0.lock().take() {
            bar.finish_and_clear();
        }
    }
}

//! Tracks which devices are online, meaning that they have an open notification stream.
//!
//! The server requests status reports over these streams, but only while a user is viewing the
//! device's status or has work for it. Reports and pending commands are kept in memory and dropped
//! with their stream, so the limit on the number of streams also bounds their memory use.

use larder_rest_proto::{DeviceCommand, DeviceReport, DeviceState};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of commands queued per stream. They are delivered in the response to the device's
/// next report.
const MAX_COMMANDS: usize = 16;
/// How long to wait for a report before requesting it again.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The open streams of all devices. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct OnlineDevices(Arc<Mutex<StreamTable>>);

#[derive(Default)]
struct StreamTable {
    last_number: u64,
    /// Keyed by device ID and stream number.
    streams: BTreeMap<(String, u64), StreamState>,
}

struct StreamState {
    report: Option<DeviceState>,
    commands: Vec<DeviceCommand>,
    /// When a report was requested. `None` once the device has responded.
    requested_at: Option<Instant>,
    /// True until the event that requests the report has been sent.
    is_event_due: bool,
    wake: Arc<Notify>,
}

/// A device's stream. The device counts as online until this is dropped.
pub struct DeviceStream {
    devices: OnlineDevices,
    key: (String, u64),
    wake: Arc<Notify>,
}

impl OnlineDevices {
    /// Registers a stream for the device with this ID.
    pub fn add(&self, device: &str) -> DeviceStream {
        let mut table = self.0.lock();
        table.last_number += 1;
        let key = (device.to_owned(), table.last_number);
        let wake = Arc::new(Notify::new());
        let stream = StreamState {
            report: None,
            commands: Vec::new(),
            requested_at: None,
            is_event_due: false,
            wake: wake.clone(),
        };
        table.streams.insert(key.clone(), stream);
        DeviceStream {
            devices: self.clone(),
            key,
            wake,
        }
    }

    /// Returns true if the device is online.
    pub fn is_online(&self, device: &str) -> bool {
        self.0.lock().device_streams(device).next().is_some()
    }

    /// Returns a device's most recent reports, and requests fresh ones.
    pub fn reports(&self, device: &str) -> Vec<DeviceState> {
        let mut reports = Vec::new();
        for stream in self.0.lock().device_streams(device) {
            let is_awaiting_report = stream
                .requested_at
                .is_some_and(|at| at.elapsed() < REPORT_RETRY_INTERVAL);
            if !is_awaiting_report {
                stream.request_report();
            }
            if let Some(report) = &stream.report {
                reports.push(report.clone());
            }
        }
        reports
    }

    /// Queues a command for a device. Returns false if no stream accepted the command.
    pub fn send_command(&self, device: &str, command: &DeviceCommand) -> bool {
        let mut is_accepted = false;
        for stream in self.0.lock().device_streams(device) {
            if stream.commands.len() < MAX_COMMANDS {
                stream.commands.push(command.clone());
                stream.request_report();
                is_accepted = true;
            }
        }
        is_accepted
    }

    /// Requests a report, so that the device learns from the response which files to fetch.
    pub fn request_report(&self, device: &str) {
        for stream in self.0.lock().device_streams(device) {
            stream.request_report();
        }
    }

    /// Stores a report, and returns the queued commands of its stream. Returns
    /// `None` if the device has no stream with the stream number that the report quotes.
    pub fn store_report(&self, device: &str, report: DeviceReport) -> Option<Vec<DeviceCommand>> {
        let mut table = self.0.lock();
        let stream = table.streams.get_mut(&(device.to_owned(), report.number))?;
        stream.report = Some(report.state);
        stream.requested_at = None;
        Some(std::mem::take(&mut stream.commands))
    }
}

impl StreamTable {
    fn device_streams(&mut self, device: &str) -> impl Iterator<Item = &mut StreamState> {
        let keys = (device.to_owned(), 0)..=(device.to_owned(), u64::MAX);
        self.streams.range_mut(keys).map(|(_, stream)| stream)
    }
}

impl StreamState {
    fn request_report(&mut self) {
        self.requested_at = Some(Instant::now());
        self.is_event_due = true;
        self.wake.notify_one();
    }
}

impl DeviceStream {
    /// Waits until a report may have been requested from the device.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no request is lost if the future is dropped.
    pub async fn report_requested(&self) {
        self.wake.notified().await;
    }

    /// Takes the pending report request, if any, and returns the stream number to send in the
    /// event.
    pub fn take_request(&self) -> Option<u64> {
        let mut table = self.devices.0.lock();
        let stream = table.streams.get_mut(&self.key)?;
        if !stream.is_event_due {
            return None;
        }
        stream.is_event_due = false;
        let (_, stream_number) = &self.key;
        Some(*stream_number)
    }
}

impl Drop for DeviceStream {
    fn drop(&mut self) {
        self.devices.0.lock().streams.remove(&self.key);
    }
}

//! The devices that are online: those with an open news stream. The server asks them for reports over these
//! streams, and only while a user looks. Reports and orders are in memory and end with their stream, so the
//! limit of streams bounds them.

use larder_core::ProjectNumber;
use larder_messages::{DeviceOrder, DeviceReport};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most orders that wait for the next report of a stream.
const ORDERS_MAX: usize = 16;
/// The time after which a device that has not answered is asked again. Those of earlier releases never
/// answer, and look for changes each time.
const ASK_AGAIN: Duration = Duration::from_secs(30);

/// The streams of devices, in all projects. Clones share them.
#[derive(Clone, Default)]
pub struct OnlineDevices(Arc<Mutex<StreamTable>>);

#[derive(Default)]
struct StreamTable {
    last_number: u64,
    /// By the id of the device, and the number of the stream.
    streams: BTreeMap<(String, u64), StreamState>,
}

struct StreamState {
    project: ProjectNumber,
    report: Option<DeviceReport>,
    orders: Vec<DeviceOrder>,
    /// When the device was asked; `None` once it has answered.
    asked_at: Option<Instant>,
    /// True until the event that asks it is sent.
    is_event_due: bool,
    wake: Arc<Notify>,
}

/// The stream of a device, which is online until this is dropped.
pub(super) struct DeviceStream {
    devices: OnlineDevices,
    key: (String, u64),
    wake: Arc<Notify>,
}

impl OnlineDevices {
    /// Adds a stream of the device with this id.
    pub(super) fn add(&self, device: &str, project: ProjectNumber) -> DeviceStream {
        let mut table = self.0.lock();
        table.last_number += 1;
        let key = (device.to_owned(), table.last_number);
        let wake = Arc::new(Notify::new());
        let stream = StreamState {
            project,
            report: None,
            orders: Vec::new(),
            asked_at: None,
            is_event_due: false,
            wake: wake.clone(),
        };
        table.streams.insert(key.clone(), stream);
        DeviceStream { devices: self.clone(), key, wake }
    }

    /// Returns true if the device has a stream.
    pub fn has(&self, device: &str) -> bool {
        self.0.lock().streams_of(device).next().is_some()
    }

    /// Returns the last reports of a device, and asks it for new ones.
    pub fn reports(&self, device: &str) -> Vec<(ProjectNumber, DeviceReport)> {
        let mut reports = Vec::new();
        for stream in self.0.lock().streams_of(device) {
            if stream.asked_at.is_none_or(|asked| asked.elapsed() >= ASK_AGAIN) {
                stream.ask();
            }
            reports.extend(stream.report.clone().map(|report| (stream.project, report)));
        }
        reports
    }

    /// Passes an order to a device, for one project or for all. Returns false if no stream takes it.
    pub fn order(&self, device: &str, project: Option<ProjectNumber>, order: DeviceOrder) -> bool {
        let mut is_taken = false;
        for stream in self.0.lock().streams_of(device) {
            if project.is_none_or(|project| project == stream.project) && stream.orders.len() < ORDERS_MAX {
                stream.orders.push(order);
                stream.ask();
                is_taken = true;
            }
        }
        is_taken
    }

    /// Keeps a report, and returns the orders that have waited for it. Returns `None` if the device has no
    /// stream with the number of the report.
    pub fn note_report(&self, device: &str, report: DeviceReport) -> Option<Vec<DeviceOrder>> {
        let mut table = self.0.lock();
        let stream = table.streams.get_mut(&(device.to_owned(), report.number))?;
        stream.report = Some(report);
        stream.asked_at = None;
        Some(std::mem::take(&mut stream.orders))
    }
}

impl StreamTable {
    fn streams_of(&mut self, device: &str) -> impl Iterator<Item = &mut StreamState> {
        let keys = (device.to_owned(), 0)..=(device.to_owned(), u64::MAX);
        self.streams.range_mut(keys).map(|(_, stream)| stream)
    }
}

impl StreamState {
    fn ask(&mut self) {
        self.asked_at = Some(Instant::now());
        self.is_event_due = true;
        self.wake.notify_one();
    }
}

impl DeviceStream {
    /// Waits until the device may have been asked for a report.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(super) async fn asked(&self) {
        self.wake.notified().await;
    }

    /// Returns the number for the event that asks for a report, once for each request.
    pub(super) fn take_request(&self) -> Option<u64> {
        let mut table = self.devices.0.lock();
        std::mem::take(&mut table.streams.get_mut(&self.key)?.is_event_due).then_some(self.key.1)
    }
}

impl Drop for DeviceStream {
    fn drop(&mut self) {
        self.devices.0.lock().streams.remove(&self.key);
    }
}

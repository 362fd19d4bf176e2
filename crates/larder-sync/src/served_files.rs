//! Remembers the files that others are reading from this device. A reader asks for chunks, and
//! never says that it has finished, so a file leaves the list when its requests stop.

use larder_policy::{Speed, Tick};
use larder_rest_proto::{
    DeviceTransfer, TransferActivity, TransferCause, TransferDirection, TransferTarget,
};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of files. The file that was requested least recently makes room.
const MAX_FILES: usize = 64;
/// How long a file stays listed after a request. An average chunk takes this long at 17 KiB/s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A file that someone is reading from this device.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ServedFile {
    pub target: TransferTarget,
    /// The path to show. The device looks up the paths in projects itself.
    pub path: String,
    /// The name of the peer, or `None` if the server is reading a published file.
    pub peer: Option<String>,
    pub size_bytes: u64,
}

#[derive(Default)]
pub(crate) struct ServedFiles(VecDeque<Reading>);

struct Reading {
    file: ServedFile,
    sent_bytes: u64,
    speed: Speed,
    started_at: Instant,
    requested_at: Instant,
}

impl Reading {
    fn tick(&self, now: Instant) -> Tick {
        Tick(0).after(now.duration_since(self.started_at))
    }
}

impl ServedFiles {
    /// Records a request for `file`, which was answered with `bytes`.
    pub(crate) fn record(&mut self, file: ServedFile, bytes: u64, now: Instant) {
        let position = self.0.iter().rposition(|reading| reading.file == file);
        let earlier = position.and_then(|position| self.0.remove(position));
        let mut reading = earlier.unwrap_or(Reading {
            file,
            sent_bytes: 0,
            speed: Speed::default(),
            started_at: now,
            requested_at: now,
        });
        reading.sent_bytes += bytes;
        reading.speed.record(reading.tick(now), bytes);
        reading.requested_at = now;

        if reading.sent_bytes < reading.file.size_bytes {
            self.0.push_back(reading);
        }
        if self.0.len() > MAX_FILES {
            self.0.pop_front();
        }
    }

    /// Lists the files that were requested recently, oldest first.
    pub(crate) fn list(&self, now: Instant) -> Vec<DeviceTransfer> {
        let mut recent = Vec::from_iter(&self.0);
        recent.retain(|reading| now < reading.requested_at + IDLE_TIMEOUT);
        recent.sort_by_key(|reading| reading.started_at);

        let mut transfers = Vec::new();
        for reading in recent {
            let file = reading.file.clone();
            transfers.push(DeviceTransfer {
                direction: TransferDirection::Up,
                cause: match file.peer {
                    Some(_) => TransferCause::Peer,
                    None => TransferCause::Publish,
                },
                target: file.target,
                path: file.path,
                reader: file.peer,
                done_bytes: reading.sent_bytes,
                total_bytes: file.size_bytes,
                speed_bytes_per_s: reading.speed.bytes_per_s(reading.tick(now)) as u64,
                state: TransferActivity::Active,
            });
        }
        transfers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_listed_until_it_is_sent_or_abandoned() {
        let film = ServedFile {
            target: TransferTarget::Local {
                path: "/film".into(),
            },
            path: "/film".into(),
            peer: None,
            size_bytes: 30,
        };
        let mut served = ServedFiles::default();
        let now = Instant::now();
        for done_bytes in [10, 20] {
            served.record(film.clone(), 10, now);
            assert_eq!(served.list(now)[0].done_bytes, done_bytes);
        }
        assert_eq!(served.list(now + IDLE_TIMEOUT), []);

        served.record(film, 10, now);
        assert_eq!(served.list(now), []);
    }
}

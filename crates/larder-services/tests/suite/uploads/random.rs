//! Tests that any random sequence of requests and restarts publishes the file that was sent.

use super::{PART_BYTES, read, send, start, upload_spec};
use crate::support::{Store, add_project, users};
use larder_services::{Caller, PartLayout, Services, Upload, UploadSpec};
use larder_testkit::Random;

/// The number of random uploads.
const ROUNDS: usize = 30;

/// A client that sends a file.
struct Client<'a> {
    caller: &'a Caller,
    upload: Upload,
    file: Vec<u8>,
    random: Random,
}

impl Client<'_> {
    /// Returns an offset for the next part: a random part boundary for fixed-size parts, otherwise
    /// the end of the received bytes.
    fn offset(&mut self, services: &Services) -> usize {
        if self.upload.layout.part_bytes() > 0 {
            let count = self.file.len().div_ceil(PART_BYTES);
            return PART_BYTES * self.random.below(count as u64) as usize;
        }
        let status = services
            .uploads()
            .status(self.caller, &self.upload.id())
            .expect("the upload is there");
        status.received_bytes as usize
    }

    /// Sends one part, or drops the connection partway through it.
    fn send_some(&mut self, services: &Services) {
        let offset = self.offset(services);
        let id = self.upload.id();
        let rest = &self.file[offset..];
        if self.random.one_in(4) {
            let mut writer = services
                .uploads()
                .begin_part(self.caller, &id, offset as u64)
                .expect("a part starts there");
            writer
                .write(&rest[..rest.len().min(PART_BYTES / 2)])
                .expect("no other request sends it");
            return;
        }
        let mut length = rest.len().min(PART_BYTES);
        if self.upload.layout.part_bytes() == 0 {
            length = self.random.below(rest.len() as u64 + 1) as usize;
        }
        send(services, self.caller, &id, offset, &rest[..length]).expect("the part is stored");
    }

    /// Sends the missing parts.
    fn send_rest(&self, services: &Services) {
        while let Some(missing) = services
            .uploads()
            .missing_ranges(&self.upload, 1)
            .expect("the parts are readable")
            .pop()
        {
            let start = missing.start as usize;
            let end = self.file.len().min(start + PART_BYTES);
            let stored = send(
                services,
                self.caller,
                &self.upload.id(),
                start,
                &self.file[start..end],
            );
            stored.expect("the part is stored");
        }
    }
}

#[test]
fn random_requests_and_restarts_publish_what_was_sent() {
    let store = Store::new();
    let mut services = store.open().expect("the services open");
    let [ann] = users(&services, ["ann"]);
    add_project(&services, &ann, "work");
    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let length = random.below(6 * PART_BYTES as u64) as usize;
        let file = random.bytes(length);
        let path = format!("file {round}");
        let mut spec = upload_spec(&path, &file);
        if random.one_in(2) {
            spec = UploadSpec {
                layout: PartLayout::Sequential,
                ..spec
            };
        }
        let upload = start(&services, &ann, &spec).expect("she has access");
        let id = upload.id();
        let mut client = Client {
            caller: &ann,
            upload,
            file,
            random: Random::new(random.next()),
        };
        for _ in 0..random.below(12) {
            match random.below(6) {
                0 => services = store.open().expect("the services open again"),
                1 => drop(
                    services
                        .uploads()
                        .finish(&ann, &id)
                        .expect("the upload is finished"),
                ),
                _ => client.send_some(&services),
            }
        }
        client.send_rest(&services);
        let finished = services
            .uploads()
            .finish(&ann, &id)
            .expect("all bytes are there");
        assert!(finished.published().is_some(), "round {round}");
        assert!(
            read(&services, &ann, &path) == (client.file, 1),
            "round {round}"
        );
    }
}

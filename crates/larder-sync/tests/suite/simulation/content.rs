//! Self-identifying file contents, each generated from the number that it starts with.

use larder_core::ManifestRoot;
use larder_testkit::Random;

/// Returns the content with the given number. Most contents are small, and some span a few chunks.
pub fn content(number: u64) -> Vec<u8> {
    let mut rng = Random::new(number);
    let length = 8 + if rng.one_in(8) {
        200_000 + rng.below(200_000)
    } else {
        rng.below(2000)
    };
    let mut bytes = number.to_le_bytes().to_vec();
    while (bytes.len() as u64) < length {
        bytes.extend_from_slice(&rng.next().to_le_bytes());
    }
    bytes
}

/// Returns true if a file has lost bytes, or is empty because writing it failed. Simulated users
/// never write holes, so a hole means lost data.
pub fn is_damaged(manifest_root: &ManifestRoot) -> bool {
    manifest_root.size_bytes == 0
        || manifest_root
            .extents
            .iter()
            .any(|extent| extent.id.is_hole())
}

/// Returns the number of a content, or `None` for bytes that no user wrote.
pub fn content_number(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(..8)?.try_into().expect("the slice has 8 bytes"));
    (content(number) == bytes).then_some(number)
}

//! Operating system facilities that the server uses: sockets and random bytes.

pub(crate) mod send_queue;

/// A source of unpredictable bytes, supplied by the binary.
#[derive(Clone, Copy)]
pub(crate) struct Random(pub fn(&mut [u8]));

impl Random {
    /// Returns a random array.
    pub(crate) fn array<const N: usize>(self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0(&mut bytes);
        bytes
    }
}

#[cfg(test)]
/// Fills `bytes` with different deterministic values on each call.
pub(crate) fn fake_random(bytes: &mut [u8]) {
    use std::sync::atomic::{AtomicU64, Ordering};
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    blake3::Hasher::new()
        .update(&number.to_le_bytes())
        .finalize_xof()
        .fill(bytes);
}

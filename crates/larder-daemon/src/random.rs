//! Random bytes. Only this module asks the system for them.

/// Fills `bytes` with unpredictable bytes.
pub fn fill(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("getrandom(2) fails only on kernels without it");
}

/// Returns a random array.
pub fn array<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}

/// Returns a number that selects the wait before a retry. See [`larder_policy::retry::delay`].
pub fn jitter() -> u32 {
    u32::from_ne_bytes(array())
}

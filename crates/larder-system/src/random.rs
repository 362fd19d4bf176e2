//! Randomness. This is the only module that gets random bytes from the operating system.

/// Fills `bytes` with cryptographically secure random bytes.
pub fn fill(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("getrandom(2) fails only on kernels without it");
}

/// Returns a random array.
pub fn array<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}

/// Returns a random number for jittering a retry delay. See [`larder_policy::retry::delay`].
pub fn jitter() -> u32 {
    u32::from_ne_bytes(array())
}

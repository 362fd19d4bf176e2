//! The environment variables that configure tests: the seed, the scale, and whether tests may be
//! skipped.
//!
//! Without any of them, tests are deterministic and the run is *quick*: expensive tests do a fifth
//! of their work. `tests/run` sets the scale to 1, which is the full size. `tests/run soak` sets a
//! random seed and a large scale.

use proptest::test_runner::{Config, RngSeed};
use std::fs::OpenOptions;
use std::io::Write;

/// The seed of all random tests unless `LARDER_TEST_SEED` is set.
const DEFAULT_SEED: u64 = 1;
/// The factor by which a quick run reduces the work of expensive tests.
const QUICK_DIVISOR: u64 = 5;

/// Returns the value of an environment variable, or `None` if the variable is unset or empty.
#[expect(
    clippy::disallowed_methods,
    reason = "the environment configures the tests"
)]
pub fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn number(name: &str) -> Option<u64> {
    let text = setting(name)?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
    )
}

/// Returns `LARDER_TEST_SCALE`, or `None` in a quick run.
fn scale() -> Option<u64> {
    number("LARDER_TEST_SCALE")
}

fn divisor() -> u64 {
    if scale().is_some() { 1 } else { QUICK_DIVISOR }
}

/// Returns `LARDER_TEST_SEED`, or a constant if it is unset. Prints the seed, so that a failed test
/// shows it.
///
/// # Panics
/// If the variable is not a number.
pub fn seed() -> u64 {
    let seed = number("LARDER_TEST_SEED").unwrap_or(DEFAULT_SEED);
    match scale() {
        Some(scale) => println!("LARDER_TEST_SEED={seed} LARDER_TEST_SCALE={scale}"),
        None => println!("LARDER_TEST_SEED={seed}"),
    }
    seed
}

/// Multiplies a size by `LARDER_TEST_SCALE`. A quick run leaves the size unchanged.
///
/// # Panics
/// If the variable is not a number.
pub fn scaled(size: u64) -> u64 {
    size * scale().unwrap_or(1).max(1)
}

/// Returns a fifth of `size`, rounded up, in a quick run, and `size` at any scale.
pub fn reduced(size: u64) -> u64 {
    size.div_ceil(divisor())
}

/// Returns the number of rounds of a random test: `count`, both [`reduced`] and [`scaled`].
pub fn rounds(count: u64) -> u64 {
    scaled(reduced(count))
}

/// Returns every fifth case of an exhaustive test in a quick run, and all cases at any scale.
pub fn sample<I: IntoIterator>(cases: I) -> impl Iterator<Item = I::Item> {
    cases.into_iter().step_by(divisor() as usize)
}

/// Returns true if `LARDER_TEST_SCALE` is above 1. Use this for inputs that come in only two sizes.
pub fn is_scaled_up() -> bool {
    scaled(1) > 1
}

/// Returns the configuration of a property test that follows [`seed`], and adjusts the number of
/// `cases` like [`rounds`].
pub fn property_config(cases: u32) -> Config {
    Config {
        cases: u32::try_from(rounds(cases.into())).unwrap_or(u32::MAX),
        rng_seed: RngSeed::Fixed(seed()),
        // The seed is enough to reproduce a failure. Cases worth keeping become ordinary tests.
        failure_persistence: None,
        ..Config::default()
    }
}

pub(crate) fn is_ci() -> bool {
    setting("CI").is_some_and(|ci| ci != "false")
}

/// Reports that the current test is skipped because this machine lacks a prerequisite.
///
/// The report bypasses the output capture of `cargo test`. nextest captures everything, so the
/// report is also appended to the file named by `LARDER_TEST_SKIPS`, which `tests/run` prints when
/// it finishes.
///
/// # Panics
/// If `CI` is set, because a skipped test counts as a failure there.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(!is_ci(), "tests may not be skipped in CI: {reason}");
    let line = format!(
        "SKIPPED {}: {reason}\n",
        std::thread::current().name().unwrap_or("a test")
    );
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("standard error is writable");
    if let Some(path) = setting("LARDER_TEST_SKIPS") {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .expect("the list opens");
        file.write_all(line.as_bytes())
            .expect("the list is writable");
    }
}

//! Log records, the superblock, the segment list and backup manifests.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_store::fuzzing::store(input);
});

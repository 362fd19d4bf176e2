//! The messages of the device protocol, their compression, and the manifest pages and ACLs in them.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    larder_core::fuzzing::device_protocol(input);
    larder_device_api::fuzzing::device_protocol(input);
    larder_device_proto::fuzzing::device_protocol(input);
    larder_drive::fuzzing::device_protocol(input);
    larder_policy::fuzzing::device_protocol(input);
    larder_store::fuzzing::device_protocol(input);
});

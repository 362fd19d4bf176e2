//! Makes requests from the description of the REST API, valid and invalid ones, with schemathesis. The server
//! must answer each as it is described.

use crate::support::server::{PASSWORD, Place};
use crate::support::{library, process, scaled};
use std::path::Path;
use std::process::Command;

/// Where `tests/run` has installed schemathesis.
const SCHEMATHESIS: &str = "LARDER_TEST_SCHEMATHESIS";
/// The time for all requests, in seconds.
const SECONDS: u64 = 30;
/// What is checked. Whether a valid request succeeds depends on more than its form, so that is not.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
    response_headers_conformance,response_schema_conformance,negative_data_rejection,unsupported_method";

#[test]
fn each_answer_of_the_api_is_as_described() {
    let Some(library) = library(SCHEMATHESIS, "python3") else { return };
    let place = Place::new();
    let server = place.start();
    for user in ["ann", "ben"] {
        place.json(&["user", "add", user], 60);
    }
    let seed = larder_testkit::seed();
    let seconds = scaled(SECONDS);
    let settings = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/server/schemathesis.toml");
    let mut command = Command::new("python3");
    command.args(["-m", "schemathesis.cli", "--config-file"]).arg(settings);
    command.arg("run").arg(format!("http://{}/api/openapi.json", server.address()));
    command.args(["--auth", &format!("admin:{PASSWORD}"), "--checks", CHECKS]);
    command.args(["--phases", "coverage,fuzzing", "--continue-on-failure", "--no-color"]);
    // A slow disk must not fail the test.
    command.args(["--request-timeout", "60"]);
    command.args(["--seed", &seed.to_string(), "--max-time", &seconds.to_string()]);
    // It leaves files in the current directory.
    command.env("PYTHONPATH", library).current_dir(place.path("home"));
    // The start of Python comes on top, and takes long on a busy machine.
    let done = process::run(&mut command, seconds + 540);
    assert!(done.code() == 0, "{}\n{done}", done.stdout);
    server.stop();
    place.assert_no_panic();
}

//! Uses schemathesis to generate valid and invalid requests from the OpenAPI description of the
//! REST API. Every response must conform to that description.

use crate::support::server::{PASSWORD, TestEnv};
use crate::support::{library, process, scaled};
use std::path::Path;
use std::process::Command;

/// The environment variable that says where `tests/run` installed schemathesis.
const SCHEMATHESIS: &str = "LARDER_TEST_SCHEMATHESIS";
/// Time budget for all requests, in seconds.
const SECONDS: u64 = 15;
/// The enabled checks. Whether valid requests succeed is not checked, because success depends on
/// more than a request's shape.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
    response_headers_conformance,response_schema_conformance,negative_data_rejection,unsupported_method";

#[test]
fn responses_conform_to_the_openapi_description() {
    let Some(library) = library(SCHEMATHESIS, "python3") else {
        return;
    };
    let env = TestEnv::new();
    let server = env.start();
    for user in ["ann", "ben"] {
        env.json(&["user", "add", user], 60);
    }
    let seed = larder_testkit::seed();
    let seconds = scaled(SECONDS);
    let settings =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/server/schemathesis.toml");
    let mut command = Command::new("python3");
    command
        .args(["-m", "schemathesis.cli", "--config-file"])
        .arg(settings);
    command
        .arg("run")
        .arg(format!("http://{}/api/openapi.json", server.address()));
    command.args(["--auth", &format!("admin:{PASSWORD}"), "--checks", CHECKS]);
    command.args([
        "--phases",
        "coverage,fuzzing",
        "--continue-on-failure",
        "--no-color",
    ]);
    // A slow disk must not fail the test.
    command.args(["--request-timeout", "60"]);
    command.args([
        "--seed",
        &seed.to_string(),
        "--max-time",
        &seconds.to_string(),
    ]);
    // schemathesis leaves files in the current directory.
    command
        .env("PYTHONPATH", library)
        .current_dir(env.path("home"));
    // Allow extra time for Python to start, which is slow on a busy machine.
    let output = process::run(&mut command, seconds + 540);
    assert!(output.code() == 0, "{}\n{output}", output.stdout);
    server.stop();
    env.assert_no_panic();
}

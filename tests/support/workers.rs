//! Waits for the background workers of a running server or device, or holds one back. See
//! `larder_store::workers` for what counts as idle.

use super::server::TestEnv;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

impl TestEnv {
    /// Waits until every background worker is idle or held.
    #[track_caller]
    pub fn wait_until_idle(&self) {
        self.control_workers(&json!("wait-until-idle"));
    }

    /// Runs `work` while the worker with this thread name, such as `larder-backup`, does nothing.
    #[track_caller]
    pub fn with_worker_held<T>(&self, name: &str, work: impl FnOnce() -> T) -> T {
        self.control_workers(&json!({ "hold": name }));
        let outcome = work();
        self.control_workers(&json!({ "release": name }));
        outcome
    }

    #[track_caller]
    fn control_workers(&self, request: &Value) {
        let socket = self.data_dir().join("control.sock");
        let mut stream = UnixStream::connect(socket).expect("the process is running");
        let line = format!("{}\n", json!({ "op": "workers", "request": request }));
        stream
            .write_all(line.as_bytes())
            .expect("the request is sent");

        let mut reply = String::new();
        BufReader::new(stream)
            .read_line(&mut reply)
            .expect("the reply is read");
        assert!(
            reply.starts_with(r#"{"done""#),
            "{request}: {reply}{}",
            self.log()
        );
    }
}

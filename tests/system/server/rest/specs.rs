//! Tests the endpoints of the specifications that Larder implements.
//!
//! Requests are sent as those documents show them, and responses must have the documented fields
//! with the same types. Only the URL, the credentials and the hashes differ. The hashes have to
//! differ because the server would reject the made-up ones in the documents.

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::server::{Server, TestEnv};
use crate::support::websocket::WebSocket;
use larder_core::{hex, uuid};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The size of the chunks in the documented upload.
const CHUNK_BYTES: usize = 10_485_760;
const START_UPLOAD_BODY: &[u8] = br#"{
    "device_id": "laptop-123",
    "file_path": "/Videos/large_movie.mp4",
    "file_name": "large_movie.mp4",
    "total_size": 2147483648,
    "chunk_size": 10485760
  }"#;
const SCHEDULE_BODY: &[u8] = br#"{
    "device_id": "iphone-12345",
    "schedule_type": "daily",
    "time_of_day": "02:00",
    "sync_deletions": true,
    "resolve_conflicts": "keep_newest"
  }"#;
const SELECTIVE_SYNC_BODY: &[u8] = br#"{
    "device_id": "laptop-123",
    "folders": [
      {
        "path": "/Documents",
        "enabled": true,
        "include_subfolders": true
      },
      {
        "path": "/Photos",
        "enabled": false,
        "include_subfolders": true
      },
      {
        "path": "/Projects/Active",
        "enabled": true,
        "include_subfolders": true
      }
    ]
  }"#;

/// Returns a client with the token of a new device.
fn device(server: &Server, name: &str) -> Client {
    let body = json!({ "name": name }).to_string();
    let registered = server
        .client()
        .ok("POST", "/api/devices", &[JSON], body.as_bytes())
        .json();
    check_uuid(&registered["id"]);
    Client::bearer(
        server.address(),
        registered["token"].as_str().expect("there is a token"),
    )
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

/// Checks that `actual` has each field of the documented value, with the same type.
#[track_caller]
fn check_fields(actual: &Value, documented: &Value) {
    for (field, value) in documented.as_object().expect("the document has an object") {
        let actual_value = &actual[field];
        if value.is_object() {
            check_fields(actual_value, value);
            continue;
        }
        let is_same = std::mem::discriminant(actual_value) == std::mem::discriminant(value);
        assert!(
            is_same,
            "{field}: {actual_value} instead of {value}\n{actual}"
        );
    }
}

/// Checks that `id` is a UUID. Returns it in uppercase, as some UUID libraries write it.
#[track_caller]
fn check_uuid(id: &Value) -> String {
    let id = id.as_str().expect("there is an id");
    assert!(uuid::decode(id).is_some(), "{id}");
    id.to_uppercase()
}

#[track_caller]
fn post(client: &mut Client, path: &str, body: &[u8]) -> Value {
    client.ok("POST", path, &[JSON], body).json()
}

/// Sends a chunk as multipart form data, like
/// `curl -F chunk_file=@chunk_000000.bin -F chunk_hash=…`.
fn send_chunk(client: &mut Client, path: &str, chunk: &[u8]) -> TestResponse {
    let boundary = "--------------------------d74496d66958873e";
    let file = "Content-Disposition: form-data; name=\"chunk_file\"; filename=\"chunk_000000.bin\"\r\n\
                Content-Type: application/octet-stream";
    let hash = "Content-Disposition: form-data; name=\"chunk_hash\"";
    let begin = format!("--{boundary}\r\n{file}\r\n\r\n");
    let end = format!(
        "\r\n--{boundary}\r\n{hash}\r\n\r\n{}\r\n--{boundary}--\r\n",
        sha256(chunk)
    );
    let body = [begin.as_bytes(), chunk, end.as_bytes()].concat();
    let media = format!("multipart/form-data; boundary={boundary}");
    client.ok("POST", path, &[("Content-Type", &media)], &body)
}

#[test]
fn documented_uploads_settings_and_schedules_work() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = device(&server, "laptop-123");
    let started = post(&mut client, "/api/sync/upload/start", START_UPLOAD_BODY);
    let documented =
        json!({ "upload_id": "", "chunk_size": 0, "total_chunks": 0, "resume_token": "" });
    check_fields(&started, &documented);
    assert_eq!(
        (&started["chunk_size"], &started["total_chunks"]),
        (&json!(CHUNK_BYTES), &json!(205))
    );

    let upload = format!("/api/sync/upload/{}", check_uuid(&started["upload_id"]));
    let received = send_chunk(
        &mut client,
        &format!("{upload}/chunk/0"),
        &vec![7; CHUNK_BYTES],
    )
    .json();
    for (field, value) in [
        ("chunk_number", json!(0)),
        ("completed_chunks", json!(1)),
        ("total_chunks", json!(205)),
        ("progress_percent", json!(0.49)),
        ("uploaded_bytes", json!(CHUNK_BYTES)),
    ] {
        assert_eq!(received[field], value, "{field}");
    }
    let progress = client
        .ok("GET", &format!("{upload}/progress"), &[], b"")
        .json();
    check_fields(
        &progress,
        &json!({ "total_size": 0, "uploaded_bytes": 0, "completed_chunks": 0 }),
    );
    let token =
        json!({ "resume_token": started["resume_token"], "device_id": "laptop-123" }).to_string();
    for body in [&b""[..], b"{}", b"null", token.as_bytes()] {
        assert_eq!(
            post(&mut client, &format!("{upload}/resume"), body)["resume_from_chunk"],
            1
        );
    }
    client.ok("DELETE", &upload, &[], b"");

    // Unlike in the document, `schedule_id` is a string.
    device(&server, "iphone-12345");
    let schedule = post(&mut client, "/api/sync/schedule/create", SCHEDULE_BODY);
    check_fields(
        &schedule,
        &json!({ "device_id": "", "schedule_type": "", "next_run_at": "" }),
    );
    let id = schedule["schedule_id"].as_str().expect("there is an id");
    assert_eq!(
        client.ok("GET", "/api/sync/schedule/list", &[], b"").json()["items"][0]["schedule_id"],
        id
    );
    client.ok(
        "POST",
        &format!("/api/sync/schedule/{id}/disable"),
        &[],
        b"",
    );

    let selection = post(
        &mut client,
        "/api/sync/selective/configure",
        SELECTIVE_SYNC_BODY,
    );
    check_fields(
        &selection,
        &json!({ "device_id": "", "folders_configured": 0 }),
    );
    assert_eq!(selection["folders_configured"], 3);
    let listed = client
        .ok("GET", "/api/sync/selective/list/laptop-123", &[], b"")
        .json();
    assert_eq!(listed["folders"], selection["folders"]);

    let limits = json!({
        "upload_speed_limit": 1048576.0,
        "download_speed_limit": 2097152,
        "throttle_enabled": true,
        "throttle_start_hour": 9,
        "throttle_end_hour": 17,
    });
    let set = post(
        &mut client,
        "/api/sync/bandwidth/limit",
        limits.to_string().as_bytes(),
    );
    check_fields(&set, &limits);
    assert_eq!(
        client
            .ok("GET", "/api/sync/bandwidth/limit", &[], b"")
            .json(),
        set
    );
    // The data model in the specification also has a `user_id` field, which must be accepted.
    let mut extra_fields = limits;
    extra_fields["user_id"] = json!(7);
    assert_eq!(
        post(
            &mut client,
            "/api/sync/bandwidth/limit",
            extra_fields.to_string().as_bytes()
        ),
        set
    );
    server.stop();
    env.assert_no_panic();
}

/// Requests a download of the documented file, adding the fields in `extra_fields`. Returns the
/// response and the URL path of the transfer.
fn request_download(client: &mut Client, extra_fields: &Value) -> (Value, String) {
    let mut body = json!({ "file_path": "/documents/report.pdf", "request_mode": "full" });
    let fields = body.as_object_mut().expect("there is an object");
    fields.extend(
        extra_fields
            .as_object()
            .expect("there is an object")
            .clone(),
    );
    let requested = post(
        client,
        "/api/projects/home/files/download",
        body.to_string().as_bytes(),
    );
    let id = check_uuid(&requested["download_id"]);
    let transfer = format!("/api/projects/home/transfers/{id}");
    (requested, transfer)
}

#[test]
fn documented_transfers_are_requested_reported_and_followed() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let content = vec![7; 1_024_000];
    owner.ok("MKCOL", "/dav/home/documents", &[], b"");
    owner.ok("PUT", "/dav/home/documents/report.pdf", &[], &content);
    let body = br#"{ "name": "ann", "password": "correct horse", "role": "viewer" }"#;
    owner.ok("POST", "/api/users", &[JSON], body);
    let mut member = Client::new(server.address(), "ann", "correct horse");
    let mut socket = WebSocket::open(&owner, "/api/projects/home/ws");
    // The member requests the download, and the owner's application reports progress.
    let mut event = |kind: &str| loop {
        let message = socket.message();
        if message["type"] == kind {
            return message["data"].clone();
        }
    };

    let listed = owner.ok(
        "GET",
        "/api/projects/home/files-paginated?path=/documents&cursor=",
        &[],
        b"",
    );
    let file = json!({ "path": "", "size": 0, "hash": "", "mime_type": "", "modified_at": "" });
    check_fields(&listed.json()["items"][0], &file);
    let (requested, transfer) =
        request_download(&mut member, &json!({ "file_hash": sha256(&content) }));
    let documented = json!({
        "success": true,
        "download_id": "",
        "file": { "path": "", "size": 0, "hash": "", "mime_type": "" },
        "transfer_info": { "protocol": "", "expires_at": "" },
    });
    check_fields(&requested, &documented);
    assert_eq!(requested["file"]["size"], 1_024_000);
    assert_eq!(
        requested["transfer_info"].get("source_device_id"),
        Some(&Value::Null),
        "the server has the content"
    );
    assert_eq!(
        event("download_requested")["file_path"],
        "/documents/report.pdf"
    );
    let pending = owner
        .ok(
            "GET",
            "/api/projects/home/transfers?status=pending",
            &[],
            b"",
        )
        .json();
    assert_eq!(pending["items"][0]["id"], requested["download_id"]);

    // The document uses a different file size. An in-progress transfer stays below 100 %, whatever
    // byte count is reported.
    let report =
        br#"{ "status": "in_progress", "bytes_transferred": 524288000, "completed_at": null }"#;
    owner.ok("PATCH", &transfer, &[JSON], report);
    let seen = owner.ok("GET", &transfer, &[], b"").json();
    let documented = json!({
        "id": "",
        "status": "",
        "bytes_transferred": 0,
        "total_bytes": 0,
        "percent_complete": 0,
        "speed_mbps": 0.0,
    });
    check_fields(&seen, &documented);
    assert_eq!(
        (&seen["status"], &seen["percent_complete"]),
        (&json!("in_progress"), &json!(99))
    );
    assert!(
        seen.get("eta_seconds").is_some() && seen.get("source_device").is_some(),
        "{seen}"
    );
    let progress = event("file_transfer_progress");
    check_fields(
        &progress,
        &json!({ "file_path": "", "status": "", "percent": 0, "speed_mbps": 0.0 }),
    );
    assert!(progress.get("eta_seconds").is_some(), "{progress}");
    owner.ok(
        "PATCH",
        &transfer,
        &[JSON],
        br#"{ "status": "completed", "unknown": 1 }"#,
    );
    let complete = event("file_transfer_complete");
    check_fields(
        &complete,
        &json!({ "file_path": "", "hash": "", "size": 0, "completed_at": "" }),
    );
    assert_eq!(
        (&complete["file_path"], &complete["size"]),
        (&json!("/documents/report.pdf"), &json!(1_024_000))
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn documented_download_is_paused_resumed_and_canceled() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/documents", &[], b"");
    client.ok("PUT", "/dav/home/documents/report.pdf", &[], &[7; 1000]);
    let (_, transfer) = request_download(&mut client, &json!({ "priority": 10, "ttl_ms": 0 }));
    client.ok(
        "PATCH",
        &transfer,
        &[JSON],
        br#"{ "status": "in_progress", "bytes_transferred": 500 }"#,
    );
    let progress = client.ok("GET", &transfer, &[], b"").json();
    let documented = json!({
        "filename": "",
        "slices_received": 0,
        "total_slices": 0,
        "percentage_complete": 0,
        "is_complete": false,
        "size_bytes": 0,
        "size_human": "",
        "speed_bytes_per_sec": 0.0,
        "speed_human": "",
    });
    check_fields(&progress, &documented);
    assert!(progress.get("eta_seconds").is_some(), "a number or null");
    assert_eq!(
        (&progress["percentage_complete"], &progress["priority"]),
        (&json!(50), &json!(10))
    );
    for status in ["paused", "pending", "cancelled"] {
        let change = json!({ "status": status }).to_string();
        let changed = client
            .ok("PATCH", &transfer, &[JSON], change.as_bytes())
            .json();
        assert_eq!(changed["status"], status);
    }
    let (_, again) = request_download(&mut client, &json!({ "priority": 10, "ttl_ms": 0 }));
    assert_ne!(again, transfer, "a new transfer starts");
    server.stop();
    env.assert_no_panic();
}

//! Fuzzes the parsers with randomly mutated valid requests. Every request must get a response, and
//! never an internal error.

use super::{caller, ok};
use crate::support::World;
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use larder_testkit::{Random, mutate, rounds};
use serde_json::json;

/// How many requests are sent at scale 1.
const ROUNDS: u64 = 2000;

const JSON: &str = "content-type:application/json";
const BYTES: &str = "content-type:application/octet-stream";
const DIGEST: &str =
    "content-type:application/octet-stream\ncontent-digest:sha-512=:AA==:, sha-256=:AA==:";
const FORM: &str = "content-type:multipart/form-data; charset=utf-8; boundary=\"x1\"";
const TUS: &str = "tus-resumable:1.0.0\nupload-length:5\nupload-metadata:filename YS5iaW4=,mtime MTcwMC41,x\n\
                   upload-checksum:sha1 AA==\ncontent-type:application/offset+octet-stream";
const TUS_CONCAT: &str = "tus-resumable:1.0.0\nupload-concat:final;/api/tus/aa https://host/api/tus/bb\n\
                      upload-metadata:filename YS5iaW4=";

const PARTS: &str = "--x1\r\nContent-Disposition: form-data; name=\"chunk_file\"; filename=\"a;\\\"\"\r\n\r\n\
                     12345\r\n--x1\r\nContent-Disposition: form-data; name=chunk_hash\r\n\r\n00ff\r\n\
                     --x1--\r\n";
const DELTAS: &str = r#"{"deltas":[{"op":"add","path":"x/y","content":"eA=="},{"op":"mkdir","path":"x"},
    {"op":"rename","path":"x","to":"z","if_version":1},{"op":"delete","path":"z"}]}"#;
const FOLDERS: &str =
    r#"{"device_id":"x","folders":[{"path":"a","enabled":false,"include_subfolders":true}]}"#;
const ENTRIES: &str = r#"{"entries":[{"op":"0123456789abcdef0123456789abcdef","steps":[
    {"rename":{"from":{"parent":"1","name":"a%2520b","node":"2"},"to":{"parent":"1","name":"c"}}},
    {"attrs":{"node":"1","mode":493,"mtime":"-7"}},{"xattr":{"node":"1","name":"user.a","value":"eA=="}}],
    "times":[{"node":"1","seen":"1","mtime":"2","ctime":"3"}]}]}"#;
const RULES: &str =
    r##"{"version":0,"text":"# films\nexclude Films/**/*.[m-p]kv\npin \"a b\"\n"}"##;

/// Builds a request from a request line, header fields and a body. Returns `None` if an HTTP server
/// would reject it.
fn build_request([line, fields, body]: [Vec<u8>; 3]) -> Option<Request<Full<Bytes>>> {
    let space = line.iter().position(|byte| *byte == b' ')?;
    let mut request = Request::builder()
        .method(&line[..space])
        .uri(&line[space + 1..]);
    for field in fields
        .split(|byte| *byte == b'\n')
        .filter(|field| !field.is_empty())
    {
        let colon = field.iter().position(|byte| *byte == b':')?;
        request = request.header(&field[..colon], &field[colon + 1..]);
    }
    request.body(Full::new(Bytes::from(body))).ok()
}

#[test]
fn mutated_requests_never_cause_an_internal_error() {
    let mut random = Random::seeded();
    let world = World::new();
    let ann = caller(&world, "ann");
    let device = world.device("ed");
    let device = world
        .services
        .callers()
        .token_caller(device.trim_start_matches("Bearer "))
        .expect("the index lookup succeeds");
    let device = device.expect("the token is known");
    let new = json!({ "file_name": "a.bin", "total_size": 10, "chunk_size": 5 });
    let upload = ok(&world, &ann, "POST /api/sync/upload/start", new);
    let chunk = format!(
        "POST /api/sync/upload/{}/chunk/0",
        upload["upload_id"].as_str().expect("there is an id")
    );
    let chunk = chunk.as_str();
    let user_requests = [
        [
            "GET /api/projects/home/files-paginated?path=a%20b&sort=size&order=desc&limit=5&cursor=AA",
            "",
            "",
        ],
        ["GET /api/projects/home/files/a%20b/%C3%A4?meta", "", ""],
        ["GET /api/projects/home/search?q=%C3%84%20b&limit=5", "", ""],
        [
            "GET /api/audit?since=2026-01-01T00:00:00.5Z&actor=ann&limit=7",
            "",
            "",
        ],
        ["POST /api/projects/home/files/update", JSON, DELTAS],
        [
            "PATCH /api/devices/current/rules",
            JSON,
            r#"{"path":"a/b*","placement":"pinned"}"#,
        ],
        [
            "PUT /api/me/limits",
            JSON,
            r#"{"windows":[{"window":"fri-mon 22:00-06:30","up":2048}]}"#,
        ],
        ["POST /api/sync/selective/configure", JSON, FOLDERS],
        [chunk, FORM, PARTS],
        [chunk, DIGEST, "12345"],
        ["POST /api/tus?project=home&path=a", TUS, "12345"],
        ["POST /api/tus", TUS_CONCAT, ""],
    ];
    let device_requests = [
        [
            "GET /api/v1/projects/home/nodes/1/entries?after=50%2525%20of&limit=10",
            "",
            "",
        ],
        [
            "GET /api/v1/projects/home/nodes/1/lookup?path=docs/other/x",
            "",
            "",
        ],
        [
            "GET /api/v1/projects/home/changes?after=0011223344556677&limit=10",
            "",
            "",
        ],
        ["POST /api/v1/projects/home/commits", JSON, ENTRIES],
        [
            "POST /api/v1/projects/home/tree?limit=10",
            JSON,
            r#"{"folders":["1","2"]}"#,
        ],
        [
            "POST /api/v1/projects/home/states",
            JSON,
            r#"{"names":[{"parent":"1","name":"a"}],"nodes":["1","2"]}"#,
        ],
        [
            "POST /api/v1/projects/home/moved",
            JSON,
            r#"{"nodes":["1","2"]}"#,
        ],
        [
            "POST /api/v1/projects/home/chunks",
            BYTES,
            "\u{6}\0\0\0fresh\n",
        ],
        [
            "PUT /api/v1/projects/home/devices/current/rules",
            JSON,
            RULES,
        ],
    ];
    let user_requests = user_requests.map(|parts| (&ann, parts));
    let seeds = [
        &user_requests[..],
        &device_requests.map(|parts| (&device, parts)),
    ]
    .concat();
    for round in 0..rounds(ROUNDS) {
        let (requester, parts) = *random.choose(&seeds);
        let (_, others) = *random.choose(&seeds);
        let mut parts = parts.map(|part| part.as_bytes().to_vec());
        let part = random.below(3) as usize;
        parts[part] = mutate(&mut random, &parts[part], others[part].as_bytes());
        let request_text = String::from_utf8_lossy(&parts.concat()).into_owned();
        let Some(request) = build_request(parts) else {
            continue;
        };
        let response = world.response(
            world
                .runtime
                .block_on(world.api.handle(request, Ok(requester.clone()))),
        );
        assert_ne!(
            response.status,
            500,
            "round {round}: {request_text}: {}",
            response.text()
        );
    }
}

//! Describes the endpoints for people and programs, in the format OpenAPI 3.1. Source:
//! <https://spec.openapis.org/oas/v3.1.1.html>

use crate::call::{IDEMPOTENCY_KEY, KEY_MAX_BYTES};
use crate::endpoint::{Endpoint, Returns, Schemas, schema_of};
use crate::jobs::{JobState, PREFER};
use crate::page;
use crate::parameters::{ParameterFormat, path_schema};
use http::StatusCode;
use larder_core::ErrorKind;
use serde_json::{Map, Value, json};

/// The description of the whole API.
const ABOUT: &str = "Manages the people, the projects and the files of a Larder server. Log in with the name \
    and the password of a user, or with a token. Large files are uploaded in chunks, or by WebDAV.";

/// Returns the description of `endpoints`.
pub(crate) fn document(endpoints: &[Endpoint]) -> Value {
    let mut schemas = Schemas::from([("Problem".to_owned(), problem())]);
    let mut paths: Map<String, Value> = Map::new();
    for endpoint in endpoints {
        let operation = operation(endpoint, &mut schemas);
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method.to_ascii_lowercase()] = operation;
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "Larder", "version": env!("CARGO_PKG_VERSION"), "description": ABOUT },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "password": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "The name and the password of a user, or a token as the password",
                },
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The token of a device, or an app password",
                },
                "room": {
                    "type": "apiKey",
                    "in": "header",
                    "name": "Larder-Room",
                    "description": "The token of a participant, which `/api/rooms/{room_id}/join` returns",
                },
                "session": {
                    "type": "apiKey",
                    "in": "cookie",
                    "name": "__Host-larder",
                    "description": "The cookie of `/api/auth/login`. Changes also need its `csrf_token`, in \
                                    the header X-CSRF-Token",
                },
            },
        },
    })
}

fn operation(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let letters = format!("{}{}", endpoint.method.to_ascii_lowercase(), endpoint.path);
    let words: Vec<&str> = letters
        .split(|letter: char| !letter.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let mut operation = json!({
        "operationId": words.join("_"),
        "summary": endpoint.about,
        "description": endpoint.access.about(),
        "parameters": parameters(endpoint),
        "responses": responses(endpoint, schemas),
        "security": endpoint.access.security(),
    });
    if endpoint.is_deprecated {
        operation["deprecated"] = json!(true);
    }
    if let Some(schema_of) = endpoint.takes {
        let mut schema = schema_of(schemas);
        let is_needed = has_required_fields(&schema, schemas);
        if !is_needed {
            schema = json!({ "anyOf": [schema, { "type": "null" }] });
        }
        let content = json!({ "application/json": { "schema": schema } });
        operation["requestBody"] = json!({ "required": is_needed, "content": content });
    }
    for (media, schema_of) in endpoint.media {
        operation["requestBody"]["content"][media] = json!({ "schema": schema_of(schemas) });
    }
    operation
}

/// Returns true if an object without fields does not have the schema to which `reference` leads.
fn has_required_fields(reference: &Value, schemas: &Schemas) -> bool {
    let name = reference["$ref"].as_str().and_then(|path| path.rsplit('/').next());
    let schema = name.and_then(|name| schemas.get(name));
    schema.is_some_and(|schema| schema["required"].as_array().is_some_and(|fields| !fields.is_empty()))
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let names = endpoint.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path = |name| {
        let schema = path_schema(name);
        json!({ "name": name, "in": "path", "required": true, "schema": schema })
    };
    let mut all: Vec<Value> = names.map(in_path).collect();
    let of_list: &[_] = if matches!(endpoint.returns, Returns::List(_)) { &page::PARAMETERS } else { &[] };
    for (name, form, about) in endpoint.query.iter().chain(of_list) {
        let schema = form.schema();
        let mut parameter = json!({ "name": name, "in": "query", "description": about, "schema": schema });
        if *form == ParameterFormat::Needed {
            parameter["required"] = json!(true);
        }
        all.push(parameter);
    }
    if endpoint.accepts_key() {
        let about = "Any text, such as a UUID. If the request is sent again with it within a day, nothing is \
                     done twice, and the answer is the first one.";
        let schema = json!({ "type": "string", "minLength": 1, "maxLength": KEY_MAX_BYTES });
        all.push(json!({ "name": IDEMPOTENCY_KEY, "in": "header", "description": about, "schema": schema }));
    }
    if endpoint.may_take_long {
        let about = "With `respond-async`, what takes longer than a second goes on as a job.";
        all.push(
            json!({ "name": PREFER, "in": "header", "description": about, "schema": { "type": "string" } }),
        );
    }
    all
}

fn responses(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let (status, media, schema) = match endpoint.returns {
        Returns::One(status, None) => (status, "", Value::Null),
        Returns::One(status, Some(schema_of)) => (status, "application/json", schema_of(schemas)),
        Returns::List(schema_of) => (200, "application/json", page::schema(&schema_of(schemas))),
        Returns::File(schema_of) => (200, "application/json", schema_of(schemas)),
        Returns::Document => (200, "application/json", json!({ "type": "object" })),
        Returns::Content => {
            (200, "application/octet-stream", json!({ "type": "string", "format": "binary" }))
        }
        Returns::Archive => (200, "application/zip", json!({ "type": "string", "format": "binary" })),
        Returns::Page => (200, "text/html", json!({ "type": "string" })),
        Returns::Socket => (101, "", Value::Null),
    };
    let reason = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
    let mut success = json!({ "description": reason.unwrap_or_default() });
    if !media.is_empty() {
        success["content"] = json!({ media: { "schema": schema } });
    }
    let problem = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
    let mut all = json!({
        status.to_string(): success,
        "default": {
            "description": "A problem. `kind` says what a program can do, `what` is for people",
            "content": { "application/problem+json": problem },
        },
    });
    if endpoint.may_take_long {
        let content = json!({ "application/json": { "schema": schema_of::<JobState>(schemas) } });
        all["202"] = json!({ "description": "It goes on as a job", "content": content });
    }
    if matches!(endpoint.returns, Returns::File(_) | Returns::Content) {
        all["206"] = json!({ "description": "A range of the content", "content": { "*/*": {} } });
    }
    if matches!(endpoint.returns, Returns::File(_)) {
        all["200"]["content"]["*/*"] = json!({});
        all["303"] = json!({ "description": "A folder, whose description is at the `Location`" });
        all["304"] = json!({ "description": "The client has the content already" });
    }
    all
}

/// Returns the schema of an error. Source: RFC 9457, and `WireProblem` of the device protocol.
fn problem() -> Value {
    let kinds = ErrorKind::ALL.map(ErrorKind::as_str).join("`, `");
    let kinds = format!("One of `{kinds}`. Later versions may add others");
    json!({
        "type": "object",
        "required": ["type", "title", "status", "kind", "what"],
        "properties": {
            "type": { "type": "string" },
            "title": { "type": "string", "description": "The name of the status" },
            "status": { "type": "integer" },
            "kind": { "type": "string", "description": kinds },
            "what": { "type": "string", "description": "What went wrong" },
            "hint": { "type": "string", "description": "What to do" },
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docs_page;
    use crate::table::ENDPOINTS;

    const GUIDE: &str = include_str!("../../../docs/guide/api.md");

    #[test]
    fn the_document_lists_each_endpoint() {
        let document = document(ENDPOINTS);
        let page = docs_page::render(&document);
        for Endpoint { method, path, about, .. } in ENDPOINTS {
            let operation = &document["paths"][path][method.to_ascii_lowercase()];
            assert_eq!(operation["summary"], *about, "{method} {path}");
            assert!(page.contains(&format!("<code>{method} {path}</code>")), "{method} {path}");
            let row = GUIDE.lines().find(|line| line.starts_with(&format!("| `{path}`")));
            assert!(row.is_some_and(|row| row.contains(method)), "{method} {path} is not in the guide");
        }
        let paths = document["paths"].as_object().expect("the document has paths");
        let listed: usize =
            paths.values().map(|path| path.as_object().expect("the path has methods").len()).sum();
        assert_eq!(listed, ENDPOINTS.len(), "two endpoints with the same address");
        let text = document.to_string();
        for name in text.split("#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
            assert!(page.contains(&format!("<h3 id=\"{name}\">")), "{name}");
        }
        assert!(!page.contains("src=") && !page.contains("://"), "a request to another address");
    }

    #[test]
    fn only_problems_have_the_default_response() {
        let document = document(ENDPOINTS);
        let statuses = |path: &str, method: &str| {
            let all = document["paths"][path][method]["responses"].as_object();
            all.expect("there are responses").keys().cloned().collect::<Vec<_>>()
        };
        let of_file = statuses("/api/projects/{project}/files/{path}", "get");
        assert_eq!(of_file, ["200", "206", "303", "304", "default"]);
        assert_eq!(statuses("/api/tus/{id}", "head"), ["200", "default"]);
    }

    #[test]
    fn schemas_say_what_requests_may_contain() {
        let document = document(ENDPOINTS);
        let change = &document["components"]["schemas"]["UserChange"];
        assert_eq!(change["additionalProperties"], false);
        assert_eq!(change["properties"]["email"]["type"], json!(["string", "null"]));
        assert_eq!(change["properties"]["server_role"]["enum"], json!(["admin", "user", null]));
        let new = &document["components"]["schemas"]["NewUser"];
        assert_eq!(new["required"], json!(["name"]));
        let parameters = &document["paths"]["/api/projects/{project}/versions"]["get"]["parameters"];
        let [path, limit] = [&parameters[1], &parameters[3]];
        assert_eq!((&path["name"], &path["required"]), (&json!("path"), &json!(true)));
        assert_eq!((&limit["name"], &limit["schema"]["maximum"]), (&json!("limit"), &json!(1000)));
    }
}

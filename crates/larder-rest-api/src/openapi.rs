//! Generates the OpenAPI 3.1 document for the endpoints. Source:
//! <https://spec.openapis.org/oas/v3.1.1.html>

use crate::call::{IDEMPOTENCY_KEY, MAX_KEY_BYTES};
use crate::endpoint::{Endpoint, ResponseKind, Schemas, schema_of};
use crate::jobs::{JobState, PREFER};
use crate::page;
use crate::parameters::{ParameterFormat, path_schema};
use http::StatusCode;
use larder_core::{ErrorCode, ErrorKind};
use serde_json::{Map, Value, json};

/// The description of the whole API.
const API_DESCRIPTION: &str = "Manages the users, projects and files of a Larder server. \
    Authenticate with a user name and password, or with a token. Large files are uploaded in \
    chunks, or over WebDAV.";

/// Returns the OpenAPI document for `endpoints`.
pub(crate) fn document(endpoints: &[Endpoint]) -> Value {
    let mut schemas = Schemas::from([
        ("Problem".to_owned(), problem()),
        ("ErrorCode".to_owned(), error_code_schema()),
    ]);
    let mut paths: Map<String, Value> = Map::new();
    for endpoint in endpoints {
        let operation = operation(endpoint, &mut schemas);
        let path = paths.entry(endpoint.path).or_insert_with(|| json!({}));
        path[endpoint.method.to_ascii_lowercase()] = operation;
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Larder",
            "version": env!("CARGO_PKG_VERSION"),
            "description": API_DESCRIPTION,
        },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "password": {
                    "type": "http",
                    "scheme": "basic",
                    "description": "A user name and password, or a token as the password",
                },
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "A device token or an app password",
                },
                "room": {
                    "type": "apiKey",
                    "in": "header",
                    "name": "Larder-Room",
                    "description": "The participant token that `/api/rooms/{room_id}/join` returns",
                },
                "session": {
                    "type": "apiKey",
                    "in": "cookie",
                    "name": "__Host-larder",
                    "description": "The cookie set by `/api/auth/login`. Changes also need its \
                        `csrf_token` in the X-CSRF-Token header",
                },
            },
        },
    })
}

fn operation(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let method_and_path = format!("{}{}", endpoint.method.to_ascii_lowercase(), endpoint.path);
    let words: Vec<&str> = method_and_path
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    let mut operation = json!({
        "operationId": words.join("_"),
        "summary": endpoint.summary,
        "description": endpoint.access.description(),
        "parameters": parameters(endpoint),
        "responses": responses(endpoint, schemas),
        "security": endpoint.access.security(),
    });

    if let Some(schema_of) = endpoint.takes {
        let mut schema = schema_of(schemas);
        let is_required = has_required_fields(&schema, schemas);
        if !is_required {
            schema = json!({ "anyOf": [schema, { "type": "null" }] });
        }
        let content = json!({ "application/json": { "schema": schema } });
        operation["requestBody"] = json!({ "required": is_required, "content": content });
    }
    for (media, schema_of) in endpoint.media {
        operation["requestBody"]["content"][media] = json!({ "schema": schema_of(schemas) });
    }
    operation
}

/// Returns true if the schema that `reference` points to has required fields.
fn has_required_fields(reference: &Value, schemas: &Schemas) -> bool {
    let name = reference["$ref"]
        .as_str()
        .and_then(|path| path.rsplit('/').next());
    let schema = name.and_then(|name| schemas.get(name));
    schema.is_some_and(|schema| {
        schema["required"]
            .as_array()
            .is_some_and(|fields| !fields.is_empty())
    })
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let names = endpoint
        .path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut list = Vec::new();
    for name in names {
        let schema = path_schema(name);
        list.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }

    let list_params: &[_] = if matches!(endpoint.returns, ResponseKind::List(_)) {
        &page::PARAMETERS
    } else {
        &[]
    };
    for (name, format, description) in endpoint.query.iter().chain(list_params) {
        let schema = format.schema();
        let mut parameter =
            json!({ "name": name, "in": "query", "description": description, "schema": schema });
        if *format == ParameterFormat::RequiredText {
            parameter["required"] = json!(true);
        }
        list.push(parameter);
    }

    if endpoint.accepts_idempotency_key() {
        let description = "Any text, such as a UUID. If the request is retried with the same key \
            within a day, nothing is done twice and the original response is returned.";
        let schema = json!({ "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES });
        list.push(json!({
            "name": IDEMPOTENCY_KEY,
            "in": "header",
            "description": description,
            "schema": schema,
        }));
    }
    if endpoint.can_run_as_job {
        let description = "With `respond-async`, a request that takes longer than a second \
            continues as a background job.";
        list.push(json!({
            "name": PREFER,
            "in": "header",
            "description": description,
            "schema": { "type": "string" },
        }));
    }
    list
}

fn responses(endpoint: &Endpoint, schemas: &mut Schemas) -> Value {
    let content_of = |media: &str, schema: Value| Some(json!({ media: { "schema": schema } }));
    let json_of = |schema: Value| content_of("application/json", schema);
    let binary = json!({ "type": "string", "format": "binary" });
    let (status, content) = match endpoint.returns {
        ResponseKind::Single(status, None) => (status, None),
        ResponseKind::Single(status, Some(schema_of)) => (status, json_of(schema_of(schemas))),
        ResponseKind::List(schema_of) => (200, json_of(page::schema(&schema_of(schemas)))),
        ResponseKind::File(schema_of) => (200, json_of(schema_of(schemas))),
        ResponseKind::Document => (200, json_of(json!({ "type": "object" }))),
        ResponseKind::Content => (200, content_of("application/octet-stream", binary)),
        ResponseKind::Archive => (200, content_of("application/zip", binary)),
        ResponseKind::HtmlPage => (200, content_of("text/html", json!({ "type": "string" }))),
        ResponseKind::Socket => (101, None),
    };

    let reason = StatusCode::from_u16(status)
        .ok()
        .and_then(|status| status.canonical_reason());
    let mut success = json!({ "description": reason.unwrap_or_default() });
    if let Some(content) = content {
        success["content"] = content;
    }
    let problem = json!({ "schema": { "$ref": "#/components/schemas/Problem" } });
    let mut by_status = json!({
        status.to_string(): success,
        "default": {
            "description": "A problem. `kind` is for applications, and `detail` is for people",
            "content": { "application/problem+json": problem },
        },
    });

    if endpoint.can_run_as_job {
        let content = json!({ "application/json": { "schema": schema_of::<JobState>(schemas) } });
        by_status["202"] = json!({
            "description": "The request continues as a background job",
            "content": content,
        });
    }
    if matches!(
        endpoint.returns,
        ResponseKind::File(_) | ResponseKind::Content
    ) {
        by_status["206"] =
            json!({ "description": "A range of the content", "content": { "*/*": {} } });
    }
    if matches!(endpoint.returns, ResponseKind::File(_)) {
        by_status["200"]["content"]["*/*"] = json!({});
        by_status["303"] =
            json!({ "description": "A folder, whose metadata is at the `Location`" });
        by_status["304"] = json!({ "description": "The client already has the content" });
    }
    by_status
}

/// Returns the schema of an error. Source: RFC 9457, and `WireProblem` of the device protocol.
fn problem() -> Value {
    let kinds = ErrorKind::ALL.map(ErrorKind::as_str).join("`, `");
    let kinds = format!("One of `{kinds}`. Later versions may add others");

    json!({
        "type": "object",
        "required": ["type", "title", "status", "kind", "code", "detail"],
        "properties": {
            "type": { "type": "string" },
            "title": { "type": "string", "description": "The name of the HTTP status" },
            "status": { "type": "integer" },
            "kind": { "type": "string", "description": kinds },
            "code": { "$ref": "#/components/schemas/ErrorCode" },
            "params": {
                "type": "object",
                "description": "The parameters of the error code, if it has any",
                "properties": {
                    "name": { "type": "string" },
                    "min": { "type": "integer" },
                    "max": { "type": "integer" },
                },
            },
            "detail": { "type": "string", "description": "What went wrong" },
            "hint": { "type": "string", "description": "What to do" },
        },
    })
}

/// Returns the schema that lists and explains all error codes.
fn error_code_schema() -> Value {
    let mut lines = vec!["The cause of an error. Later versions may add codes.".to_owned()];
    for code in ErrorCode::ALL {
        lines.push(format!("- `{}`: {}", code.as_str(), code.description()));
    }
    json!({ "type": "string", "enum": ErrorCode::ALL, "description": lines.join("\n") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docs_page;
    use crate::table::ENDPOINTS;

    const GUIDE: &str = include_str!("../../../docs/guide/api.md");

    #[test]
    fn the_document_explains_each_error_code() {
        let document = document(ENDPOINTS);
        let schema = &document["components"]["schemas"]["ErrorCode"];
        assert_eq!(schema["enum"], json!(ErrorCode::ALL));
        let page = docs_page::render(&document);
        for code in ErrorCode::ALL {
            assert!(page.contains(code.as_str()), "{code:?}");
        }
    }

    #[test]
    fn the_document_lists_each_endpoint() {
        let document = document(ENDPOINTS);
        let page = docs_page::render(&document);
        for Endpoint {
            method,
            path,
            summary: description,
            ..
        } in ENDPOINTS
        {
            let operation = &document["paths"][path][method.to_ascii_lowercase()];
            assert_eq!(operation["summary"], *description, "{method} {path}");
            assert!(
                page.contains(&format!("<code>{method} {path}</code>")),
                "{method} {path}"
            );
            let row = GUIDE
                .lines()
                .find(|line| line.starts_with(&format!("| `{path}`")));
            assert!(
                row.is_some_and(|row| row.contains(method)),
                "{method} {path} is not in the guide"
            );
        }
        let paths = document["paths"]
            .as_object()
            .expect("the document has paths");
        let listed: usize = paths
            .values()
            .map(|path| path.as_object().expect("the path has methods").len())
            .sum();
        assert_eq!(
            listed,
            ENDPOINTS.len(),
            "two endpoints have the same method and path"
        );
        let text = document.to_string();
        for name in text
            .split("#/components/schemas/")
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
        {
            assert!(
                document["components"]["schemas"][name].is_object(),
                "{name}"
            );
            assert!(page.contains(&format!("<h3 id=\"{name}\">")), "{name}");
        }
        assert!(
            !page.contains("src=") && !page.contains("://"),
            "the page loads an external resource"
        );
    }

    #[test]
    fn only_problems_have_the_default_response() {
        let document = document(ENDPOINTS);
        let statuses = |path: &str, method: &str| {
            let all = document["paths"][path][method]["responses"].as_object();
            all.expect("there are responses")
                .keys()
                .cloned()
                .collect::<Vec<_>>()
        };
        let file_statuses = statuses("/api/projects/{project}/files/{path}", "get");
        assert_eq!(file_statuses, ["200", "206", "303", "304", "default"]);
        assert_eq!(statuses("/api/tus/{id}", "head"), ["200", "default"]);
    }

    #[test]
    fn schemas_describe_request_constraints() {
        let document = document(ENDPOINTS);
        let change = &document["components"]["schemas"]["UserChange"];
        assert_eq!(change["additionalProperties"], false);
        assert_eq!(
            change["properties"]["email"]["type"],
            json!(["string", "null"])
        );
        assert_eq!(
            change["properties"]["server_role"]["enum"],
            json!(["admin", "user", null])
        );
        let new = &document["components"]["schemas"]["NewUser"];
        assert_eq!(new["required"], json!(["name"]));
        let parameters =
            &document["paths"]["/api/projects/{project}/versions"]["get"]["parameters"];
        let [path, limit] = [&parameters[1], &parameters[3]];
        assert_eq!(
            (&path["name"], &path["required"]),
            (&json!("path"), &json!(true))
        );
        assert_eq!(
            (&limit["name"], &limit["schema"]["maximum"]),
            (&json!("limit"), &json!(1000))
        );
    }
}

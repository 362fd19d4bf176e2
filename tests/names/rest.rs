//! Reads the names of the REST API from a server's OpenAPI description.

use crate::Names;
use crate::support::server::TestEnv;
use serde_json::Value;

/// Returns each operation with its parameters, and each schema with its fields and values.
pub fn operations_and_fields() -> Names {
    let env = TestEnv::new();
    let server = env.start();
    let description = server.client().ok("GET", "/api/openapi.json", &[], b"");
    let description = description.json();
    server.stop();

    let mut names = Names::new();
    for (path, operations) in members(&description["paths"]) {
        for (method, operation) in members(operations) {
            let name = format!("{} {path}", method.to_uppercase());
            for parameter in items(&operation["parameters"]) {
                if parameter["in"] != "path" {
                    let parameter = parameter["name"].as_str().expect("it has a name");
                    names.insert(format!("{name} {parameter}"));
                }
            }
            names.insert(name);
        }
    }

    let schemas = &description["components"]["schemas"];
    for (name, schema) in members(schemas) {
        names.insert(name.clone());
        add_fields(&mut names, name, schema, schemas);
    }
    names
}

/// Adds the fields and the enum values of `schema`, which is called `name`.
fn add_fields(names: &mut Names, name: &str, schema: &Value, schemas: &Value) {
    for (field, inner) in members(&schema["properties"]) {
        let field = format!("{name}.{field}");
        add_fields(names, &field, inner, schemas);
        names.insert(field);
    }
    for value in items(&schema["enum"]).filter_map(Value::as_str) {
        names.insert(format!("{name} {value}"));
    }
    if let Some(item) = schema.get("items") {
        add_fields(names, &format!("{name}[]"), item, schemas);
    }
    for variant in items(&schema["oneOf"]).chain(items(&schema["anyOf"])) {
        add_fields(names, name, variant, schemas);
    }

    // The fields of an included schema count as this schema's own.
    for part in items(&schema["allOf"]) {
        let included = part["$ref"]
            .as_str()
            .and_then(|path| path.rsplit('/').next());
        let part = included.map_or(part, |included| &schemas[included]);
        add_fields(names, name, part, schemas);
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

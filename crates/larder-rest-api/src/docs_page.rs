//! Renders the API documentation as a static page with no scripts or external resources.
//!
//! `openapi` collects the text from the endpoint table. The styles are inlined in `docs_page.html`,
//! because the browser is not allowed to load anything else for this page.

use serde_json::{Map, Value};
use std::fmt::Write;

const HEAD: &str = include_str!("docs_page.html");

/// Renders the page for a document produced by [`openapi`](super::openapi).
pub(crate) fn render(document: &Value) -> String {
    let mut page = HEAD.replace("ABOUT", &escape_html(&document["info"]["description"]));
    let empty = Map::new();
    let schemas = document["components"]["schemas"]
        .as_object()
        .unwrap_or(&empty);

    for (path, operations) in document["paths"].as_object().unwrap_or(&empty) {
        for (method, operation) in operations.as_object().unwrap_or(&empty) {
            let title = format!("{} {path}", method.to_uppercase());
            add_operation(&mut page, &title, operation);
        }
    }

    page += "<h2>Values</h2>\n";
    for (name, schema) in schemas {
        let description = escape_html(&schema["description"]).replace("\n- ", "<br>\n");
        append(
            &mut page,
            format_args!("<h3 id=\"{name}\">{name}</h3>\n<p>{description}</p>\n"),
        );
        add_fields(&mut page, schema);
    }
    page + "</main>\n"
}

fn add_operation(page: &mut String, title: &str, operation: &Value) {
    let [summary, access] = ["summary", "description"].map(|field| escape_html(&operation[field]));
    append(
        page,
        format_args!("<h2><code>{title}</code></h2>\n<p>{summary}\n<em>{access}</em></p>\n<ul>\n"),
    );

    let empty = Vec::new();
    for parameter in operation["parameters"].as_array().unwrap_or(&empty) {
        let [name, location, description] =
            ["name", "in", "description"].map(|field| escape_html(&parameter[field]));
        append(
            page,
            format_args!("<li><code>{name}</code> ({location}) {description}</li>\n"),
        );
    }

    if let Some(body) = schema_link(&operation["requestBody"]) {
        append(page, format_args!("<li>takes {body}</li>\n"));
    }
    for (status, response) in operation["responses"].as_object().unwrap_or(&Map::new()) {
        if status != "default" {
            let value = schema_link(response).unwrap_or_default();
            append(page, format_args!("<li>returns {status} {value}</li>\n"));
        }
    }
    *page += "</ul>\n";
}

/// Lists a schema's fields, including the fields of any schemas that it is composed of.
fn add_fields(page: &mut String, schema: &Value) {
    *page += "<ul>\n";
    let empty = Map::new();
    for (name, field) in schema["properties"].as_object().unwrap_or(&empty) {
        let kind = schema_link(field).unwrap_or_else(|| kind(field));
        append(
            page,
            format_args!(
                "<li><code>{name}</code> {kind} {}</li>\n",
                escape_html(&field["description"])
            ),
        );
    }
    for part in schema["allOf"].as_array().unwrap_or(&Vec::new()) {
        match schema_link(part) {
            Some(included) => append(page, format_args!("<li>all fields of {included}</li>\n")),
            None => add_fields(page, part),
        }
    }
    *page += "</ul>\n";
}

/// Returns a field's type, or its allowed values if it is an enum.
fn kind(field: &Value) -> String {
    let text = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let join = |values: &Vec<Value>| values.iter().map(text).collect::<Vec<_>>().join(" | ");
    match (&field["enum"], &field["type"]) {
        (Value::Array(allowed_values), _) => join(allowed_values),
        (_, Value::Array(types)) => join(types),
        (_, single_type) => text(single_type),
    }
}

/// Returns a link to the first schema that `value` refers to.
fn schema_link(value: &Value) -> Option<String> {
    let text = value.to_string();
    let (_, rest) = text.split_once("#/components/schemas/")?;
    let name = rest.split('"').next()?;
    let is_list = text.contains("next_cursor");
    Some(format!(
        "{}<a href=\"#{name}\">{name}</a>",
        if is_list { "a page of " } else { "" }
    ))
}

/// Escapes a JSON string for HTML. Returns an empty string for any other value.
fn escape_html(text: &Value) -> String {
    let text = text.as_str().unwrap_or_default();
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

fn append(page: &mut String, text: std::fmt::Arguments<'_>) {
    page.write_fmt(text)
        .expect("writing to a String cannot fail");
}

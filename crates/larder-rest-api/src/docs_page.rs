//! Renders the description of the API as a static page, without scripts and external resources. `openapi`
//! collects the texts from the table of endpoints. The style is in `docs_page.html`, because a browser may
//! load nothing for this page.

use serde_json::{Map, Value};
use std::fmt::Write;

const HEAD: &str = include_str!("docs_page.html");

/// Returns the page for a description in the format of [`openapi`](super::openapi).
pub(crate) fn render(document: &Value) -> String {
    let mut page = HEAD.replace("ABOUT", &escaped(&document["info"]["description"]));
    let none = Map::new();
    let schemas = document["components"]["schemas"].as_object().unwrap_or(&none);
    for (path, operations) in document["paths"].as_object().unwrap_or(&none) {
        for (method, operation) in operations.as_object().unwrap_or(&none) {
            add_operation(&mut page, &format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    page += "<h2>Values</h2>\n";
    for (name, schema) in schemas {
        add(
            &mut page,
            format_args!("<h3 id=\"{name}\">{name}</h3>\n<p>{}</p>\n", escaped(&schema["description"])),
        );
        add_fields(&mut page, schema);
    }
    page + "</main>\n"
}

fn add_operation(page: &mut String, title: &str, operation: &Value) {
    let [summary, access] = ["summary", "description"].map(|field| escaped(&operation[field]));
    add(page, format_args!("<h2><code>{title}</code></h2>\n<p>{summary}\n<em>{access}</em></p>\n<ul>\n"));
    let none = Vec::new();
    for parameter in operation["parameters"].as_array().unwrap_or(&none) {
        let [name, place, about] = ["name", "in", "description"].map(|field| escaped(&parameter[field]));
        add(page, format_args!("<li><code>{name}</code> ({place}) {about}</li>\n"));
    }
    if let Some(taken) = reference(&operation["requestBody"]) {
        add(page, format_args!("<li>takes {taken}</li>\n"));
    }
    for (status, response) in operation["responses"].as_object().unwrap_or(&Map::new()) {
        if status != "default" {
            let value = reference(response).unwrap_or_default();
            add(page, format_args!("<li>returns {status} {value}</li>\n"));
        }
    }
    *page += "</ul>\n";
}

/// Lists the fields of a value. One that includes another has the fields of both.
fn add_fields(page: &mut String, schema: &Value) {
    *page += "<ul>\n";
    let none = Map::new();
    for (name, field) in schema["properties"].as_object().unwrap_or(&none) {
        let kind = reference(field).unwrap_or_else(|| kind(field));
        add(page, format_args!("<li><code>{name}</code> {kind} {}</li>\n", escaped(&field["description"])));
    }
    for part in schema["allOf"].as_array().unwrap_or(&Vec::new()) {
        match reference(part) {
            Some(included) => add(page, format_args!("<li>all fields of {included}</li>\n")),
            None => add_fields(page, part),
        }
    }
    *page += "</ul>\n";
}

/// Returns the type of a field, or its possible words.
fn kind(field: &Value) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let several = |values: &Vec<Value>| values.iter().map(text).collect::<Vec<_>>().join(" | ");
    let words = field["enum"].as_array().or_else(|| field["type"].as_array());
    words.map_or_else(|| text(&field["type"]), several)
}

/// Returns a link to the first schema that `value` refers to.
fn reference(value: &Value) -> Option<String> {
    let text = value.to_string();
    let (_, rest) = text.split_once("#/components/schemas/")?;
    let name = rest.split('"').next()?;
    let is_list = text.contains("next_cursor");
    Some(format!("{}<a href=\"#{name}\">{name}</a>", if is_list { "a page of " } else { "" }))
}

/// Escapes text for HTML; empty if there is none.
fn escaped(text: &Value) -> String {
    let text = text.as_str().unwrap_or_default();
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn add(page: &mut String, text: std::fmt::Arguments<'_>) {
    page.write_fmt(text).expect("a String takes all");
}

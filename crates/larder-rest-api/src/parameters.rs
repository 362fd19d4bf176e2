//! Parameters of requests, as the table of endpoints lists them and the description of the API shows them.

use serde_json::{Value, json};

/// A parameter in the query of a URL: its name, its form, and what it means.
pub(crate) type Parameter = (&'static str, ParameterFormat, &'static str);

/// The format of a parameter's value. Handlers refuse any other value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParameterFormat {
    /// Any text.
    Text,
    /// Any text, which may not be missing.
    Needed,
    /// A time.
    Time,
    /// A number from 1 to this one.
    Count(usize),
    /// A number from 0 on.
    Place,
    /// `true` or `false`. Without a value, it is true.
    Flag,
    /// One of these words.
    Word(&'static [&'static str]),
}

impl ParameterFormat {
    /// Returns the schema of the value.
    pub(crate) fn schema(self) -> Value {
        match self {
            ParameterFormat::Text | ParameterFormat::Needed => json!({ "type": "string" }),
            ParameterFormat::Time => json!({ "type": "string", "format": "date-time" }),
            ParameterFormat::Count(max) => json!({ "type": "integer", "minimum": 1, "maximum": max }),
            ParameterFormat::Place => json!({ "type": "integer", "minimum": 0 }),
            ParameterFormat::Flag => ParameterFormat::Word(&["", "true", "false"]).schema(),
            ParameterFormat::Word(words) => json!({ "type": "string", "enum": words }),
        }
    }
}

/// Returns the schema of a variable part of a path.
pub(crate) fn path_schema(name: &str) -> Value {
    if name == "number" || name == "first" {
        ParameterFormat::Place.schema()
    } else {
        ParameterFormat::Text.schema()
    }
}

//! Request parameters, as declared in the endpoint table and shown in the API documentation.

use serde_json::{Value, json};

/// A query parameter: its name, format and description.
pub(crate) type Parameter = (&'static str, ParameterFormat, &'static str);

/// The format of a parameter's value. Handlers reject any other value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParameterFormat {
    /// Any text.
    Text,
    /// Any text, and the parameter is required.
    RequiredText,
    /// An RFC 3339 time.
    Time,
    /// An integer from 1 to this maximum.
    Count(usize),
    /// A non-negative integer.
    Index,
    /// `true` or `false`. A parameter without a value counts as true.
    Flag,
    /// One of these strings.
    OneOf(&'static [&'static str]),
}

impl ParameterFormat {
    /// Returns the schema of the value.
    pub(crate) fn schema(self) -> Value {
        match self {
            ParameterFormat::Text | ParameterFormat::RequiredText => json!({ "type": "string" }),
            ParameterFormat::Time => json!({ "type": "string", "format": "date-time" }),
            ParameterFormat::Count(max) => {
                json!({ "type": "integer", "minimum": 1, "maximum": max })
            }
            ParameterFormat::Index => json!({ "type": "integer", "minimum": 0 }),
            ParameterFormat::Flag => ParameterFormat::OneOf(&["", "true", "false"]).schema(),
            ParameterFormat::OneOf(values) => json!({ "type": "string", "enum": values }),
        }
    }
}

/// Returns the schema of a path parameter.
pub(crate) fn path_schema(name: &str) -> Value {
    if name == "number" || name == "first" {
        ParameterFormat::Index.schema()
    } else {
        ParameterFormat::Text.schema()
    }
}

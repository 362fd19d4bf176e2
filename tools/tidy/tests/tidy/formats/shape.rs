//! Derives the shape of stored items from their source.
//!
//! A shape has everything that decides the stored bytes: the serialized names, order and types of
//! fields and variants, the values of constants, and the expected bytes of pinning tests. It ignores
//! what Rust calls an item and where the item is, so that code can be renamed and moved.

use super::items::{Item, Items, Kind};
use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::{Attribute, Expr, Fields, GenericArgument, Lit, LitStr, PathArguments, Token, Type};

/// Types that are stored as they are called here, although their definition is elsewhere or has a
/// hand-written `Serialize`. `ErrorCode` is open: readers accept codes that they do not know.
const OPAQUE_TYPES: &str = "bool u8 u16 u32 u64 u128 usize i8 i16 i32 i64 f64 String PathBuf \
                            Duration IpAddr SocketAddr Value Name ErrorCode";
/// The serde attributes that affect only reading.
const READER_ATTRIBUTES: [&str; 5] = [
    "alias",
    "default",
    "deny_unknown_fields",
    "deserialize_with",
    "other",
];

/// The shapes of some items, and of all types that they contain.
pub struct Shapes<'a> {
    items: &'a Items,
    /// A description of each shape, by digest.
    pub lines: BTreeMap<String, String>,
    /// The paths of the items that have been described.
    pub reached: BTreeSet<String>,
    /// The types whose encoding is neither derived nor listed in [`OPAQUE_TYPES`].
    pub unknown_types: BTreeSet<String>,
    /// The paths of the types that are being described, to stop at a recursive type.
    stack: Vec<String>,
}

impl<'a> Shapes<'a> {
    pub fn new(items: &'a Items) -> Self {
        Self {
            items,
            lines: BTreeMap::new(),
            reached: BTreeSet::new(),
            unknown_types: BTreeSet::new(),
            stack: Vec::new(),
        }
    }

    /// Adds a line for `shape`, and returns the reference to it.
    pub fn add_line(&mut self, name: &str, shape: &str) -> String {
        // 64-bit FNV-1a, because the standard library's hash may change between Rust releases.
        let hash = shape.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        let digest = format!("{hash:016x}");
        self.lines
            .entry(digest.clone())
            .or_insert_with(|| format!("{name} = {shape}"));
        digest
    }

    /// Adds an item, and returns how the shapes that contain it refer to it.
    pub fn add(&mut self, item: &Item) -> String {
        if self.stack.contains(&item.path()) {
            return "recursive".to_owned();
        }
        self.reached.insert(item.path());

        self.stack.push(item.path());
        let reference = self.describe(item);
        self.stack.pop();
        reference
    }

    fn describe(&mut self, item: &Item) -> String {
        let file = &item.file;
        let options = SerdeOptions::parse(item.attributes());
        if let Some(target) = options.get("into") {
            let target = syn::parse_str(target).expect("`into` names a type");
            return self.of_type(file, &target);
        }

        let shape = match &item.kind {
            Kind::Alias(target) => return self.of_type(file, target),
            Kind::Const(value) => literals(value.to_token_stream(), true).join(" "),
            Kind::PinningTest(body) => literals(body.clone(), false).join(" "),
            Kind::Enum(item) => self.of_variants(file, item),
            Kind::Struct(item) => {
                let shape = self.of_fields(file, &item.fields);
                if matches!(item.fields, Fields::Unnamed(_)) && item.fields.len() == 1 {
                    // A newtype is stored as its content, so drop the parentheses.
                    return shape[1..shape.len() - 1].to_owned();
                }
                shape
            }
        };
        self.add_line(&item.name, &format!("{}{shape}", options.text()))
    }

    fn of_variants(&mut self, file: &str, item: &syn::ItemEnum) -> String {
        let mut variants = Vec::new();
        for variant in &item.variants {
            let options = SerdeOptions::parse(&variant.attrs);
            let name = options.name(&variant.ident);
            variants.push(match &variant.discriminant {
                Some((_, number)) => format!("{name} = {}", number.to_token_stream()),
                None => format!(
                    "{}{name}{}",
                    options.text(),
                    self.of_fields(file, &variant.fields)
                ),
            });
        }
        variants.join(" | ")
    }

    fn of_fields(&mut self, file: &str, fields: &Fields) -> String {
        let mut shapes = Vec::new();
        for field in fields {
            let options = SerdeOptions::parse(&field.attrs);
            if options.get("skip").is_some() {
                continue;
            }
            let name = field.ident.as_ref().map(|name| options.name(name) + ": ");
            let shape = self.of_type(file, &field.ty);
            shapes.push(format!(
                "{}{}{shape}",
                options.text(),
                name.unwrap_or_default()
            ));
        }
        match fields {
            Fields::Unit => String::new(),
            _ => format!("({})", shapes.join(", ")),
        }
    }

    fn of_type(&mut self, file: &str, stored: &Type) -> String {
        match stored {
            Type::Path(stored) => self.of_path(file, &stored.path),
            Type::Slice(slice) => format!("List<{}>", self.of_type(file, &slice.elem)),
            Type::Tuple(tuple) => {
                let shapes: Vec<_> = tuple.elems.iter().map(|t| self.of_type(file, t)).collect();
                format!("({})", shapes.join(", "))
            }
            Type::Array(array) => {
                let len = self.of_length(file, &array.len);
                format!("[{}; {len}]", self.of_type(file, &array.elem))
            }
            other => panic!(
                "{file}: cannot derive the shape of {}",
                other.to_token_stream()
            ),
        }
    }

    fn of_length(&self, file: &str, len: &Expr) -> String {
        if let Expr::Path(name) = len
            && let Some(item) = self.items.resolve(file, &name.path)
            && let Kind::Const(value) = &item.kind
        {
            return self.of_length(&item.file, value);
        }
        len.to_token_stream().to_string()
    }

    fn of_path(&mut self, file: &str, path: &syn::Path) -> String {
        let last = path.segments.last().expect("a path has a segment");
        let mut arguments = Vec::new();
        if let PathArguments::AngleBracketed(list) = &last.arguments {
            for argument in &list.args {
                if let GenericArgument::Type(argument) = argument {
                    arguments.push(self.of_type(file, argument));
                }
            }
        }
        let arguments = arguments.join(", ");

        let name = last.ident.to_string();
        match name.as_str() {
            "Arc" | "Box" => arguments,
            "BTreeSet" | "HashSet" | "Vec" | "VecDeque" => format!("List<{arguments}>"),
            "BTreeMap" | "HashMap" | "Map" => format!("Map<{arguments}>"),
            "Option" => format!("Option<{arguments}>"),
            _ if OPAQUE_TYPES.split(' ').any(|opaque| opaque == name) => name,
            _ => match self.items.resolve(file, path) {
                Some(item) if item.derives_deserialize() || matches!(item.kind, Kind::Alias(_)) => {
                    self.add(item)
                }
                _ => {
                    self.unknown_types.insert(format!("{name} in {file}"));
                    name
                }
            },
        }
    }
}

/// The contents of `#[serde(…)]` attributes. A key without a value has an empty one.
struct SerdeOptions(BTreeMap<String, String>);

impl SerdeOptions {
    fn parse(attributes: &[Attribute]) -> Self {
        let mut options = BTreeMap::new();
        for attribute in attributes.iter().filter(|a| a.path().is_ident("serde")) {
            let parsed = attribute.parse_nested_meta(|option| {
                let mut value = String::new();
                if option.input.peek(Token![=]) {
                    value = option.value()?.parse::<LitStr>()?.value();
                }
                options.insert(option.path.to_token_stream().to_string(), value);
                Ok(())
            });
            parsed.expect("a serde attribute has keys and strings");
        }
        Self(options)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Returns the serialized name of a field or variant.
    fn name(&self, ident: &syn::Ident) -> String {
        self.get("rename")
            .map_or_else(|| ident.to_string(), str::to_owned)
    }

    /// Returns the options that affect writing, apart from the name.
    fn text(&self) -> String {
        let mut text = String::new();
        for (key, value) in &self.0 {
            match key.as_str() {
                key if key == "rename" || READER_ATTRIBUTES.contains(&key) => {}
                // These name functions, which may be renamed.
                "serialize_with" | "skip_serializing_if" | "with" => text += &format!("#{key} "),
                _ if value.is_empty() => text += &format!("#{key} "),
                _ => text += &format!("#{key}={value} "),
            }
        }
        text
    }
}

/// Returns the literals in `tokens`. The strings in a test are mostly messages, so they are optional.
pub fn literals(tokens: TokenStream, with_strings: bool) -> Vec<String> {
    let mut found = Vec::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => found.extend(literals(group.stream(), with_strings)),
            TokenTree::Literal(literal) => match Lit::new(literal) {
                Lit::Str(text) if with_strings => {
                    let text = text.value();
                    found.push(format!(
                        "{:?}",
                        text.split_whitespace().collect::<Vec<_>>().join(" ")
                    ));
                }
                Lit::ByteStr(bytes) => found.push(format!("b\"{}\"", bytes.value().escape_ascii())),
                Lit::Byte(byte) => found.push(format!("b'{}'", byte.value().escape_ascii())),
                Lit::Int(number) => found.push(number.base10_digits().to_owned()),
                _ => {}
            },
            _ => {}
        }
    }
    found
}

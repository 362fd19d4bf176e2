//! Finds the items in the source that can be part of a stored format, and resolves type names.

use crate::source::Source;
use proc_macro2::TokenStream;
use quote::ToTokens;
use std::collections::BTreeMap;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Lit, UseTree};

/// The suffix of a test that pins the bytes of a hand-written encoding.
const PINNING_TEST_SUFFIX: &str = "_is_stable";

/// A type, a constant or a test.
pub struct Item {
    /// The path of the file below `crates/`.
    pub file: String,
    pub name: String,
    pub kind: Kind,
}

pub enum Kind {
    Struct(syn::ItemStruct),
    Enum(syn::ItemEnum),
    Alias(syn::Type),
    Const(Expr),
    /// The body of a test that pins a hand-written encoding.
    PinningTest(TokenStream),
}

impl Item {
    /// Returns `FILE#NAME`, which is how the inventory refers to one item.
    pub fn path(&self) -> String {
        format!("{}#{}", self.file, self.name)
    }

    /// Returns the attributes of a struct or an enum.
    pub fn attributes(&self) -> &[Attribute] {
        match &self.kind {
            Kind::Struct(item) => &item.attrs,
            Kind::Enum(item) => &item.attrs,
            _ => &[],
        }
    }

    pub fn derives_deserialize(&self) -> bool {
        has_attribute(self.attributes(), "derive", "Deserialize")
    }

    /// Returns true for a constant that looks like a key, a file name or a magic number.
    pub fn is_name(&self) -> bool {
        fn is_name(value: &Expr) -> bool {
            match value {
                Expr::Unary(value) => is_name(&value.expr),
                Expr::Lit(value) => match &value.lit {
                    Lit::Str(text) => !text.value().contains(' '),
                    other => matches!(other, Lit::ByteStr(_) | Lit::Byte(_)),
                },
                _ => false,
            }
        }
        matches!(&self.kind, Kind::Const(value) if is_name(value))
    }

    /// Returns true if the item belongs to a format whenever its file does.
    pub fn is_stored_by_default(&self) -> bool {
        match &self.kind {
            Kind::Enum(item) if item.variants.iter().any(|v| v.discriminant.is_some()) => true,
            Kind::PinningTest(_) => true,
            _ => self.derives_deserialize() || self.is_name(),
        }
    }
}

/// The items of all crates.
#[derive(Default)]
pub struct Items {
    pub all: Vec<Item>,
    /// The path that each name is imported from, by file and name.
    imports: BTreeMap<(String, String), Vec<String>>,
}

impl Items {
    pub fn parse(sources: &[Source]) -> Self {
        let mut items = Self::default();
        for Source { path, text } in sources {
            let syntax = syn::parse_file(text).unwrap_or_else(|error| panic!("{path}: {error}"));
            let mut collector = Collector {
                file: path.trim_start_matches("crates/"),
                is_in_tests: path.ends_with("/tests.rs"),
                items: &mut items,
            };
            collector.visit_file(&syntax);
        }
        items
    }

    /// Returns the item `FILE#NAME`.
    pub fn get(&self, path: &str) -> &Item {
        let found = self.all.iter().find(|item| item.path() == path);
        found.unwrap_or_else(|| panic!("{path} does not exist"))
    }

    /// Returns the item that `path` refers to in `file`, or `None` if no crate defines it.
    pub fn resolve(&self, file: &str, path: &syn::Path) -> Option<&Item> {
        let mut segments: Vec<String> = path.segments.iter().map(|s| s.ident.to_string()).collect();
        if let Some(imported) = self.imports.get(&(file.to_owned(), segments[0].clone())) {
            segments.splice(..1, imported.clone());
        }
        let (name, modules) = segments.split_last()?;

        let own_crate = file.split('/').next()?;
        let home = match modules.first().map(String::as_str) {
            None => {
                return self
                    .all
                    .iter()
                    .find(|item| item.file == file && item.name == *name);
            }
            Some("crate" | "super") => own_crate.to_owned(),
            Some(other) if other.starts_with("larder_") => other.replace('_', "-"),
            Some("std" | "serde_json") => return None,
            Some(_) => own_crate.to_owned(),
        };

        // The name may be re-exported, so take the definition whose file best matches the path. If
        // `home` has none, prefer the crates from which `home` imports the name.
        let exporters: Vec<String> = self
            .imports
            .iter()
            .filter(|((file, imported), _)| {
                imported == name && file.starts_with(&format!("{home}/"))
            })
            .map(|(_, path)| path[0].replace('_', "-"))
            .collect();
        let score = |item: &Item| {
            let parts: Vec<&str> = item.file.split(['/', '.']).collect();
            let named_modules = modules
                .iter()
                .filter(|module| parts.contains(&module.as_str()));
            let is_exporter = exporters.iter().any(|exporter| exporter == parts[0]);
            (
                parts[0] == home,
                is_exporter,
                named_modules.count(),
                item.derives_deserialize(),
            )
        };
        let mut candidates: Vec<&Item> =
            self.all.iter().filter(|item| item.name == *name).collect();
        candidates.sort_by_key(|item| score(item));
        let best = candidates.pop()?;
        assert!(
            candidates
                .last()
                .is_none_or(|next| score(next) < score(best)),
            "{file}: {name} is ambiguous; import it from the module that defines it"
        );
        Some(best)
    }
}

struct Collector<'a> {
    file: &'a str,
    is_in_tests: bool,
    items: &'a mut Items,
}

impl Collector<'_> {
    fn add(&mut self, name: &syn::Ident, kind: Kind) {
        if self.is_in_tests == matches!(kind, Kind::PinningTest(_)) {
            self.items.all.push(Item {
                file: self.file.to_owned(),
                name: name.to_string(),
                kind,
            });
        }
    }

    fn import(&mut self, mut path: Vec<String>, tree: &UseTree) {
        let (imported, name) = match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.import(path, &tree.tree);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.import(path.clone(), tree);
                }
                return;
            }
            UseTree::Glob(_) => return,
            UseTree::Name(tree) => (&tree.ident, &tree.ident),
            UseTree::Rename(tree) => (&tree.ident, &tree.rename),
        };
        path.push(imported.to_string());
        self.items
            .imports
            .insert((self.file.to_owned(), name.to_string()), path);
    }
}

impl Visit<'_> for Collector<'_> {
    fn visit_item(&mut self, item: &syn::Item) {
        let was_in_tests = self.is_in_tests;
        match item {
            syn::Item::Struct(item) => self.add(&item.ident, Kind::Struct(item.clone())),
            syn::Item::Enum(item) => self.add(&item.ident, Kind::Enum(item.clone())),
            syn::Item::Type(item) => self.add(&item.ident, Kind::Alias(*item.ty.clone())),
            syn::Item::Const(item) => self.add(&item.ident, Kind::Const(*item.expr.clone())),
            syn::Item::Use(item) if !self.is_in_tests => self.import(Vec::new(), &item.tree),
            syn::Item::Mod(item) => self.is_in_tests |= has_attribute(&item.attrs, "cfg", "test"),
            syn::Item::Fn(item) if item.sig.ident.to_string().ends_with(PINNING_TEST_SUFFIX) => {
                self.add(
                    &item.sig.ident,
                    Kind::PinningTest(item.block.to_token_stream()),
                );
            }
            _ => {}
        }
        visit::visit_item(self, item);
        self.is_in_tests = was_in_tests;
    }

    fn visit_impl_item_const(&mut self, item: &syn::ImplItemConst) {
        self.add(&item.ident, Kind::Const(item.expr.clone()));
    }
}

/// Returns true if there is an attribute `#[name(…)]` that mentions `word`.
fn has_attribute(attributes: &[Attribute], name: &str, word: &str) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident(name) && attribute.to_token_stream().to_string().contains(word)
    })
}

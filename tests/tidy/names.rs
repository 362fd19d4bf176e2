//! Finds types whose names say what happens to a thing, and not what the thing is, and functions whose names
//! could mean many things.

use super::source::Source;

/// Words that fit many types, so that each of them named several.
const VAGUE: [&str; 14] = [
    "Allowed", "Begun", "File", "Found", "Held", "Inner", "Kept", "Known", "Part", "Place", "Shared",
    "State", "Waiting", "Wanted",
];
/// Nouns that end like a verb.
const NOUNS: [&str; 8] =
    ["Coding", "Finding", "Framing", "Incoming", "Listing", "Nothing", "Staging", "Timing"];
/// Words that have each named many kinds of functions. The glossary has better ones.
const BARE: [&str; 6] = ["keep", "look", "meet", "of", "rest", "settle"];

/// Returns a description of each function in `source` that has such a word as its whole name.
pub fn bare(source: &Source) -> Vec<String> {
    let code = Source { path: String::new(), text: source.code() };
    let names = code.function_names().filter(|name| BARE.contains(name));
    names.map(|name| format!("{}: `{name}`: take a verb of the glossary", source.path)).collect()
}

/// Returns a description of each such type in `source`.
pub fn vague(source: &Source) -> Vec<String> {
    let code = source.code();
    let is_vague = |name: &&str| VAGUE.contains(name) || is_verb(name);
    let names = code.lines().filter_map(defined_type).filter(is_vague);
    names.map(|name| format!("{}: `{name}`: name the type after what it is", source.path)).collect()
}

/// Returns the name of the type that a line of code defines.
fn defined_type(line: &str) -> Option<&str> {
    let words = line.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
    let mut words = words.skip_while(|word| ["pub", "crate", "super"].contains(word));
    let is_type = ["struct", "enum", "trait", "type"].contains(&words.next()?);
    words.next().filter(|_| is_type)
}

/// Returns true for a single word such as `Sending`.
fn is_verb(name: &str) -> bool {
    name.ends_with("ing") && !NOUNS.contains(&name) && !name[1..].contains(char::is_uppercase)
}

#[test]
fn vague_types_are_found_and_nouns_are_not() {
    let text = "
        pub(crate) struct Held<'a> {}
        enum Sending { Known, Waiting }
        struct HeldChunk(Listing);
        struct PendingString;
        type Listing = u8;
        fn find() -> Found {}
    ";
    let faults = vague(&Source { path: "a.rs".into(), text: text.into() });
    let found: Vec<&str> = faults.iter().filter_map(|fault| fault.split('`').nth(1)).collect();
    assert_eq!(found, ["Held", "Sending"]);
}

#[test]
fn bare_names_of_functions_are_found() {
    let text = "pub fn of(a: u8) {}\nfn keep<T>() {}\nfn keep_alive() {}\nfn size_of() {}";
    assert_eq!(bare(&Source { path: "a.rs".into(), text: text.into() }).len(), 2);
}

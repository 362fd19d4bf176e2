//! Counts habits that are too frequent to ban at once. Their numbers may only fall.

use super::source::Source;

/// A habit, and how often the code may have it.
struct Ceiling {
    what: &'static str,
    count: fn(&Source) -> usize,
    most: usize,
}

const CEILINGS: [Ceiling; 2] = [
    Ceiling { what: "closures with a name that are used once", count: closures_used_once, most: 440 },
    Ceiling { what: "`# Errors` that name neither a kind nor a status", count: vague_errors, most: 59 },
];

/// How far a number may be below its ceiling, so that not every commit has to change this file.
const SLACK: usize = 20;

/// Describes the habits that have become more frequent, and the ceilings that can be lower.
pub fn exceeded(sources: &[Source]) -> Vec<String> {
    let mut faults = Vec::new();
    for Ceiling { what, count, most } in CEILINGS {
        let found: usize = sources.iter().map(count).sum();
        if found > most {
            faults.push(format!("{found} {what}, at most {most}"));
        } else if found + SLACK < most {
            faults.push(format!("{found} {what}: lower the ceiling"));
        }
    }
    faults
}

fn closures_used_once(source: &Source) -> usize {
    let code = source.code();
    let closures = code.match_indices("let ").filter_map(|(start, _)| named_closure(&code[start + 4..]));
    closures
        .filter(|(name, rest)| words(to_end_of_block(rest)).filter(|word| word == name).count() == 1)
        .count()
}

/// Returns the name and what follows it, if `code` is the rest of a `let` that names a closure.
fn named_closure(code: &str) -> Option<(&str, &str)> {
    let (name, rest) = code.trim_start_matches("mut ").split_once(" =")?;
    let is_closure = rest.trim_start().trim_start_matches("move ").starts_with('|');
    (is_closure && words(name).eq([name])).then_some((name, rest))
}

fn to_end_of_block(code: &str) -> &str {
    let mut depth = 0;
    let end = code.find(|letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        depth < 0
    });
    &code[..end.unwrap_or(code.len())]
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_')
}

/// Counts the sections without a word such as `` `NotFound` ``, a link, or a status such as 404.
fn vague_errors(source: &Source) -> usize {
    let sections = source.text.split("/// # Errors\n").skip(1);
    sections
        .filter(|rest| !rest.lines().map_while(|line| line.trim().strip_prefix("/// ")).any(is_exact))
        .count()
}

fn is_exact(line: &str) -> bool {
    line.contains("[`")
        || line.split('`').skip(1).step_by(2).any(|name| name.starts_with(char::is_uppercase))
        || words(line).any(|word| word.parse().is_ok_and(|status: u16| (300..600).contains(&status)))
}

#[test]
fn only_the_habits_themselves_count() {
    let text = "
        /// # Errors
        /// Errors of the index.
        fn one() {
            let once = |a| a + 1;
            let mut twice = move || { 2 };
            let value = a | b;
            once(twice() + twice() + value)
        }
        /// # Errors
        /// `Exists` if the name is taken.
        fn once() {}
        /// # Errors
        /// 404 without one.
        fn other() {}
    ";
    let source = Source { path: "a.rs".into(), text: text.into() };
    assert_eq!((closures_used_once(&source), vague_errors(&source)), (1, 1));
}

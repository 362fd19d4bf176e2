//! Tests selective sync rules: precedence, patterns, visibility, and error messages.

use larder_core::{DrivePath, Name, NodeKind};
use larder_policy::selective_sync::{
    Decision, FolderRules, MAX_COST, MAX_RULES, Pattern, Placement, Rule, Rules,
};
use larder_testkit::cpu::thread_cpu_time;
use proptest::prelude::*;

fn rules(text: &str) -> Rules {
    text.parse().expect(text)
}

fn path(text: &str) -> DrivePath {
    DrivePath::parse(text).expect(text)
}

fn file(rules: &Rules, text: impl AsRef<[u8]>) -> Decision {
    rules.placement(
        &DrivePath::parse(text).expect("the path is valid"),
        NodeKind::File,
    )
}

fn folder(rules: &Rules, text: &str) -> Decision {
    rules.placement(&path(text), NodeKind::Folder)
}

#[test]
fn last_matching_rule_wins_and_is_reported() {
    let rules = rules("exclude Videos\npin Videos/family\non-demand Videos/family/raw\n");
    for (at, placement, rule) in [
        ("Photos/a.jpg", Placement::OnDemand, None),
        ("Videos/film.mkv", Placement::Excluded, Some(0)),
        ("Videos2/film.mkv", Placement::OnDemand, None),
        ("Videos/family/a.mkv", Placement::Pinned, Some(1)),
        ("Videos/family/raw/2024/a.mkv", Placement::OnDemand, Some(2)),
    ] {
        let decision = file(&rules, at);
        assert_eq!(
            (decision.placement, decision.rule),
            (placement, rule),
            "{at}"
        );
    }
}

#[test]
fn patterns_match_as_in_gitignore() {
    for (pattern, matched, others) in [
        (
            "*.iso",
            &["a.iso", "deep/er/b.iso", "x.iso/in"][..],
            &["a.iso2", "iso"][..],
        ),
        ("/*.iso", &["a.iso"], &["deep/b.iso"]),
        (
            "Work/*.iso",
            &["Work/a.iso"],
            &["a.iso", "Work/x/a.iso", "My/Work/a.iso"],
        ),
        (
            "Work/**/old",
            &["Work/old", "Work/a/b/old", "Work/a/old/file"],
            &["Work/older", "old"],
        ),
        (
            "**/cache",
            &["cache", "a/cache", "a/b/cache/x"],
            &["a/caches"],
        ),
        (
            "Videos/**",
            &["Videos/a", "Videos/a/b"],
            &["Videos", "a/Videos/b"],
        ),
        ("**", &["a", "a/b"], &[]),
        ("/", &["a", "a/b"], &[]),
        ("Photos/", &["Photos", "Photos/a"], &["a/Photos"]),
        (
            "IMG_?[0-9].[!r]*",
            &["IMG_x1.jpg", "a/IMG_e9.jpg"],
            &["IMG_1.jpg", "IMG_11.raw", "IMG_11."],
        ),
        ("[]x]", &["]", "a/x"], &["[", "y"]),
        ("[a-c]*", &["al", "cd"], &["ol"]),
        ("*.d/", &["x.d/in", "a/x.d/b/in"], &["x.d"]),
        ("a//*.o", &["a/x.o"], &["x.o"]),
        ("!*", &["!a", "b/!"], &["a"]),
        ("#*", &["#a"], &["a"]),
        ("a* ", &["ab "], &["ab"]),
        (r"a*\ ", &["ab "], &["ab"]),
        (r"\{*\}", &["{a}"], &["a"]),
        (r"\*\[a\]", &["*[a]"], &["x[a]", "*a"]),
        (r"a\x2Ab", &["a*b"], &["axb"]),
        ("Work/old", &["Work/old/a"], &["work/old/a", "Work/Old"]),
    ] {
        let rules = Rules::new(vec![rule(pattern, Placement::Pinned)]).expect("the rule is valid");
        for at in matched {
            assert_eq!(file(&rules, at).rule, Some(0), "{pattern} and {at}");
        }
        for at in others {
            assert_eq!(file(&rules, at).rule, None, "{pattern} and {at}");
        }
    }
}

fn rule(pattern: &str, placement: Placement) -> Rule {
    Rule {
        pattern: Pattern::parse(pattern).expect(pattern),
        include_subfolders: true,
        placement,
    }
}

#[test]
fn names_match_in_either_unicode_form_and_as_raw_bytes() {
    for pattern in [
        "Été",
        "E\u{301}te\u{301}",
        "É*é",
        "E\u{301}*e\u{301}",
        "/*te\u{301}/a",
    ] {
        let rules = rules(&format!("pin {pattern}"));
        assert_eq!(file(&rules, "Été/a").rule, Some(0));
        assert_eq!(file(&rules, "E\u{301}te\u{301}/a").rule, Some(0));
        assert_eq!(file(&rules, "Ete").rule, None);
    }
    let latin = &b"caf\xe9/menu"[..];
    assert_eq!(file(&rules("pin caf?"), latin).rule, Some(0));
    assert_eq!(file(&rules("pin café"), latin).rule, None);
    assert_eq!(file(&rules(r"pin caf\xE9"), latin).rule, Some(0));
    assert_eq!(file(&rules("pin c*/menu"), latin).rule, Some(0));
    assert_eq!(file(&rules("pin caf[!a]"), latin).rule, Some(0));
}

#[test]
fn without_subfolders_only_direct_files_are_covered() {
    let rules = rules("pin Work --no-subfolders");
    assert_eq!(folder(&rules, "Work").rule, Some(0));
    assert_eq!(file(&rules, "Work/a.txt").rule, Some(0));
    assert_eq!(folder(&rules, "Work/sub").rule, None);
    assert_eq!(file(&rules, "Work/sub/a.txt").rule, None);
}

#[test]
fn excluded_folder_stays_visible_if_a_descendant_is() {
    let archive = rules(
        "exclude Archive\npin Archive/2024/taxes\non-demand Archive/**/*.pdf\nexclude Archive/2019\n",
    );
    for at in ["Archive", "Archive/2024", "Archive/2023"] {
        let decision = folder(&archive, at);
        assert!(decision.is_passage && decision.is_shown(), "{at}");
        assert_eq!(decision.placement, Placement::Excluded);
    }
    assert!(!file(&archive, "Archive/2024/letter.txt").is_shown());
    assert!(!folder(&archive, "Archive/2019").is_shown());
    assert!(!folder(&archive, "Archive/2019/sub").is_shown());
    assert!(
        !folder(&rules("exclude A\npin A/b/c\nexclude A/b"), "A").is_shown(),
        "nothing is left below"
    );
    assert!(
        folder(&rules("exclude /\npin Photos"), "").is_shown(),
        "the root is always shown"
    );
    assert!(!folder(&rules("exclude /\npin Photos"), "Music").is_shown());
    let best = rules("exclude /\npin 20*/best/*.jpg");
    for (at, is_shown) in [
        ("2024", true),
        ("2024/best", true),
        ("2024/best/a", false),
        ("2024/a", false),
        ("Music", false),
    ] {
        assert_eq!(folder(&best, at).is_shown(), is_shown, "{at}");
    }
    assert!(
        !folder(&rules("exclude A\npin A/b.x\nexclude *.x"), "A").is_shown(),
        "the pin is overruled"
    );
    assert!(
        folder(&rules("exclude Work --no-subfolders"), "Work").is_shown(),
        "its subfolders are shown"
    );
    let hidden = "pin A/b\nexclude A --no-subfolders\nexclude A/*";
    assert!(
        !folder(&rules(hidden), "A").is_shown(),
        "the glob covers everything below"
    );
    let below = "exclude A\npin A/b\nexclude A/b/c --no-subfolders\nexclude A/b --no-subfolders";
    for at in ["A", "A/b", "A/b/c"] {
        assert!(
            folder(&rules(below), at).is_shown(),
            "{at} leads to A/b/c/d, which is pinned"
        );
    }
}

#[test]
fn errors_point_at_the_invalid_word() {
    for (line, expected) in [
        (
            "exlude Videos",
            "\"exlude\" at character 1 is not a placement",
        ),
        ("", "\"\" at character 1 is not a placement"),
        ("pin", "\"\" at character 4 is not a pattern"),
        ("pin Été/../x", "\"..\" at character 9 is not a valid name"),
        ("pin \"\"", "at character 6 is empty"),
        ("pin a b", "\"b\" at character 7 is unexpected"),
        (
            "pin a --no-subfolders x",
            "\"x\" at character 23 is unexpected",
        ),
        (
            "pin  \"a b",
            "\"\\\"a b\" at character 6 has no closing quote",
        ),
        ("pin \"a\"b", "at character 5 has no closing quote"),
        ("pin x/*.{jpg,png}", "\"{\" at character 9 is not supported"),
        ("pin a/b**", "\"**\" at character 8 must stand alone"),
        (
            "pin a/[b",
            "\"[b\" at character 7 is not a valid pattern: unclosed character class",
        ),
        ("pin [a/b]", "\"[a\" at character 5 is not a valid pattern"),
        ("pin [z-a]", "is not a valid pattern: invalid range"),
        (
            "pin *\\xE9",
            "at character 6 cannot be combined with wildcards",
        ),
        (
            "pin a\\",
            "\"\\\\\" at character 6 is not followed by a character",
        ),
        (
            "pin a\\xZZ",
            "\"\\\\x\" at character 6 is not followed by two hexadecimal",
        ),
        ("pin a\\x2f", "at character 6 cannot occur in a name"),
    ] {
        let error = line.parse::<Rule>().expect_err(line).to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
    let text = "# what stays here\n\n  pin Photos\nexclude [\n";
    let error = text.parse::<Rules>().expect_err(text).to_string();
    assert!(
        error.starts_with("line 4: invalid rule \"exclude [\": \"[\" at character 9"),
        "{error}"
    );
    assert!(
        Pattern::parse(&"x/".repeat(3000))
            .expect_err("the pattern is too long")
            .to_string()
            .contains("more than 4096 bytes")
    );
    let many = vec![rule("a", Placement::Pinned); MAX_RULES + 1];
    assert!(
        Rules::new(many)
            .expect_err("there are too many")
            .to_string()
            .contains("at most 1000 rules")
    );
}

#[test]
fn rule_for_any_path_round_trips() {
    for at in [
        "",
        "a\" b",
        "--no-subfolders",
        "# a",
        "tab\there",
        "\\",
        "*",
        "a/{b}",
        "new\nline",
        "été",
    ] {
        let pattern = Pattern::from_path(&path(at)).expect(at);
        let rule = Rule {
            pattern,
            include_subfolders: true,
            placement: Placement::Excluded,
        };
        assert_eq!(rule.to_string().parse::<Rule>().expect(at), rule);
    }
    // U+0340 has a composed form, but a name that is not valid UTF-8 must stay unchanged.
    let non_utf8_path = DrivePath::parse(b"\x80\xCD\x80").expect("the path is valid");
    let pattern = Pattern::from_path(&non_utf8_path).expect("the path is short");
    let rules = Rules::new(vec![Rule {
        pattern,
        include_subfolders: false,
        placement: Placement::Pinned,
    }]);
    assert_eq!(
        rules
            .expect("the rule is valid")
            .placement(&non_utf8_path, NodeKind::File)
            .rule,
        Some(0)
    );
}

#[test]
fn byte_escapes_survive_a_combining_character() {
    // U+0300 would be composed with the last digit of \x1E.
    let at = path("\u{1e}\u{300}");
    let rule = Rule {
        pattern: Pattern::from_path(&at).expect("the path is short"),
        include_subfolders: false,
        placement: Placement::Pinned,
    };
    assert_eq!(
        rule.to_string()
            .parse::<Rule>()
            .expect("its own output is valid"),
        rule
    );
    let rules = Rules::new(vec![rule]).expect("the rule is valid");
    assert_eq!(rules.placement(&at, NodeKind::File).rule, Some(0));
}

#[test]
fn names_that_are_too_long_once_composed_are_rejected() {
    // In Unicode NFC, this character takes six bytes instead of three.
    let rule = format!("pin {}", "\u{958}".repeat(84));
    let error = rule
        .parse::<Rule>()
        .expect_err("the pattern is too long")
        .to_string();
    assert!(
        error.contains("at character 5 is not a valid name"),
        "{error}"
    );
}

#[test]
fn stored_rule_with_an_invalid_pattern_matches_nothing_and_keeps_its_number() {
    let text = "exclude *\\xE9\nexclude [z-a]\npin Photos\n";
    assert!(Rules::parse_checked(text).is_err());
    let rules = Rules::parse_stored(text).expect("stored rules load");
    assert_eq!(rules.to_string(), text);
    assert_eq!(file(&rules, b"caf\xe9").rule, None);
    assert_eq!(file(&rules, "Photos/a").rule, Some(2));
}

#[test]
fn overlong_paths_match_only_names_and_inherited_rules() {
    let rules = rules("pin /top\nexclude top/**/old\nexclude *.iso");
    let at = |depth: usize, name: &str| {
        format!(
            "top/{}{name}",
            format!("{}/", "d".repeat(255)).repeat(depth)
        )
    };
    assert_eq!(file(&rules, at(15, "old")).rule, Some(1));
    assert_eq!(file(&rules, at(16, "old")).rule, Some(0));
    assert_eq!(file(&rules, at(2040, "a.iso")).rule, Some(2));
}

#[test]
fn huge_patterns_are_rejected_as_new_rules_and_work_as_stored_ones() {
    for fragment in ["a*", "?", "[a]", "/**/a"] {
        let text = format!("exclude *{}", fragment.repeat(4095 / fragment.len()));
        assert!(Rules::parse_checked(&text).is_err(), "{text}");
        let rules = Rules::parse_stored(&text).expect("stored rules load");
        assert_eq!(file(&rules, "a/a").rule, None);
    }
}

/// Returns the CPU time of the fastest of 100 calls.
fn fastest_us(mut call: impl FnMut()) -> f64 {
    let times = (0..100).map(|_| {
        let start = thread_cpu_time();
        call();
        (thread_cpu_time() - start).as_secs_f64() * 1e6
    });
    times.fold(f64::INFINITY, f64::min)
}

/// Prints the CPU time. The limit is generous, so that the test passes on a slow machine.
#[test]
fn patterns_that_nearly_match_cost_no_more_than_others() {
    let near = format!("{}b", "a".repeat(40));
    for (written, name) in [
        (format!("exclude **/*{near}\n"), "a".repeat(244)),
        (
            format!("exclude **/*{near}*\n"),
            format!("b{}", "a".repeat(243)),
        ),
        (
            format!("exclude **/{}*b\n", "*a".repeat(20)),
            format!("b{}", "a".repeat(243)),
        ),
    ] {
        let count = copies_within_cost(&written);
        let rules = Rules::parse_checked(&written.repeat(count)).expect("the rules are admitted");
        let folder = path("Photos/2024");
        let name = Name::new(&name).expect("the name is valid");
        let matcher = rules.for_folder(&folder);
        let decided_us =
            fastest_us(|| assert_eq!(matcher.placement(&name, NodeKind::File).rule, None));
        println!(
            "{count} rules {}: a name decided in {decided_us} us",
            written.trim()
        );
        // This took 26,000 µs with an earlier matcher that tried every position of a name for every
        // rule.
        assert!(decided_us < 8000.0, "{decided_us} us");
    }
}

/// Returns how many copies of `line` fit within the cost limit.
fn copies_within_cost(line: &str) -> usize {
    MAX_COST / rules(line).cost()
}

#[test]
fn rules_that_cost_too_much_are_rejected_with_their_number() {
    let line = "exclude *[ab][ab][ab][ab][ab][ab][ab][ab]*\n";
    let count = copies_within_cost(line);
    assert!(Rules::parse_checked(&line.repeat(count)).is_ok());
    let error = Rules::parse_checked(&line.repeat(count + 1))
        .expect_err("there are too many")
        .to_string();
    assert!(
        error.starts_with(&format!("rule {}: exclude *[ab]", count + 1)),
        "{error}"
    );
    assert!(error.contains("use fewer rules"), "{error}");
    assert!(
        Rules::parse_stored(&line.repeat(count + 1)).is_ok(),
        "existing rules stay valid"
    );
    for (usual, count) in [
        ("pin Photos/2024/trip\n", MAX_RULES),
        ("exclude *part*\n", 90),
        ("exclude IMG_????.jpg\n", 90),
        ("exclude **/node_modules\n", 90),
        ("exclude Work/**/*.o\n", 15),
        ("exclude *-????-??-??.log\n", 5),
    ] {
        assert!(
            Rules::parse_checked(&usual.repeat(count)).is_ok(),
            "{usual}"
        );
    }
    // The automaton of each of these has tens of thousands of states.
    for exponential in [
        format!("*a{}", "?".repeat(16)),
        format!("**/a*{}", "/*".repeat(16)),
    ] {
        assert!(
            Rules::parse_checked(&format!("exclude {exponential}")).is_err(),
            "{exponential}"
        );
    }
}

/// A brute-force reference matcher.
fn matches_naively(pattern: &[&str], names: &[&str]) -> bool {
    match (pattern, names) {
        ([], names) => names.is_empty(),
        (["**"], names) => !names.is_empty(),
        (["**", rest @ ..], names) => {
            (0..=names.len()).any(|skipped| matches_naively(rest, &names[skipped..]))
        }
        ([_, ..], []) => false,
        ([first, rest @ ..], [name, names @ ..]) => {
            name_matches_naively(first.as_bytes(), name.as_bytes()) && matches_naively(rest, names)
        }
    }
}

fn name_matches_naively(pattern: &[u8], name: &[u8]) -> bool {
    match pattern {
        [] => name.is_empty(),
        [b'*', rest @ ..] => (0..=name.len()).any(|from| name_matches_naively(rest, &name[from..])),
        [b'?', rest @ ..] => !name.is_empty() && name_matches_naively(rest, &name[1..]),
        [character, rest @ ..] => {
            name.first() == Some(character) && name_matches_naively(rest, &name[1..])
        }
    }
}

fn rule_matches_naively(written: &str, subfolders: bool, names: &[&str], is_folder: bool) -> bool {
    let mut pattern: Vec<&str> = written.split('/').filter(|part| !part.is_empty()).collect();
    let has_wildcard = written.contains(['*', '?']);
    if has_wildcard && !written.trim_end_matches('/').contains('/') {
        pattern.insert(0, "**");
    }
    let depth = names.len();
    let skips_file = has_wildcard && written.ends_with('/') && !is_folder;
    let is_match = |length: usize| {
        matches_naively(&pattern, &names[..length]) && !(skips_file && length == depth)
    };
    if subfolders {
        (0..=depth).any(is_match)
    } else {
        is_match(depth) || (!is_folder && depth > 0 && is_match(depth - 1))
    }
}

fn written_rule() -> impl Strategy<Value = (String, bool, Placement)> {
    let part = prop::sample::select(vec![
        "a", "b", "ab", "*", "**", "a*", "*b", "?", "?b", "a*b", "*a*",
    ]);
    let placement = prop::sample::select(vec![
        Placement::Pinned,
        Placement::OnDemand,
        Placement::Excluded,
    ]);
    let pattern = (
        prop::collection::vec(part, 1..5),
        any::<bool>(),
        prop::bool::weighted(0.2),
    );
    let slash = |is_there: bool| if is_there { "/" } else { "" };
    let written = pattern.prop_map(move |(parts, is_anchored, end)| {
        format!("{}{}{}", slash(is_anchored), parts.join("/"), slash(end))
    });
    (written, prop::bool::weighted(0.7), placement)
}

fn arbitrary_path() -> impl Strategy<Value = Vec<&'static str>> {
    prop::collection::vec(
        prop::sample::select(vec!["a", "b", "ab", "aab", "ba"]),
        0..6,
    )
}

proptest! {
    #![proptest_config(larder_testkit::property_config(500))]

    #[test]
    fn decisions_agree_with_a_naive_matcher(
        written in prop::collection::vec(written_rule(), 0..6),
        names in arbitrary_path(),
        is_folder in any::<bool>(),
    ) {
        let parsed_rules = written.iter().map(|(pattern, include_subfolders, placement)| Rule {
            pattern: Pattern::parse(pattern).expect(pattern),
            include_subfolders: *include_subfolders,
            placement: *placement,
        });
        let rules = Rules::new(parsed_rules.collect()).expect("the rules are valid");
        prop_assert_eq!(&rules.to_string().parse::<Rules>().expect("its own output is valid"), &rules);
        let kind = if is_folder { NodeKind::Folder } else { NodeKind::File };
        let decision = rules.placement(&path(&names.join("/")), kind);
        let matches = |(pattern, subfolders, _): &(String, bool, Placement)| {
            rule_matches_naively(pattern, *subfolders, &names, is_folder)
        };
        let rule = written.iter().rposition(matches);
        prop_assert_eq!(decision.rule, rule);
        prop_assert_eq!(decision.placement, rule.map_or(Placement::OnDemand, |rule| written[rule].2));
        prop_assert!(is_folder || !decision.is_passage);
        if let Some((name, above)) = path(&names.join("/")).names().split_last() {
            let folder: DrivePath = above.to_vec().into();
            prop_assert_eq!(rules.for_folder(&folder).placement(name, kind), decision);
            let step = |matcher: FolderRules, name: &Name| matcher.enter(name);
            let entered = above.iter().fold(rules.for_folder(&DrivePath::default()), step);
            prop_assert_eq!(entered.placement(name, kind), decision, "from folder to folder");
            prop_assert!(entered.may_hide() || decision.is_shown());
            let rest = rules.rules().iter().skip(1).cloned().collect();
            let without_first = Rules::new(rest).expect("the rules are valid");
            let differs = without_first.for_folder(&folder).placement(name, kind).placement != decision.placement;
            for depth in 0..names.len() {
                let above = path(&names[..depth].join("/"));
                prop_assert!(rules.may_pin_below(&above) || decision.placement != Placement::Pinned);
                prop_assert!(rules.may_differ_below(&without_first, &above) || !differs);
            }
        }
        // Every path that is shown must be reachable: all folders above it are shown.
        for depth in (0..names.len()).filter(|_| decision.is_shown()) {
            let above = folder(&rules, &names[..depth].join("/"));
            prop_assert!(above.is_shown(), "{:?} at depth {} hides it", above, depth);
        }
    }

    #[test]
    fn pattern_of_a_path_matches_only_that_path(
        names in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..6), 0..4),
        other in "[a-e*?\\[\\\\{\" #-]{1,3}",
    ) {
        let bytes = names.join(&b'/');
        let Ok(at) = DrivePath::parse(&bytes) else { return Ok(()) };
        let pattern = Pattern::from_path(&at).expect("the path is short");
        prop_assert!(pattern.is_path());
        let rule = Rule { pattern, include_subfolders: false, placement: Placement::Pinned };
        let line = rule.to_string();
        prop_assert_eq!(&line.parse::<Rule>().expect(&line), &rule);
        let rules = Rules::new(vec![rule]).expect("the rule is valid");
        prop_assert_eq!(rules.placement(&at, NodeKind::Folder).rule, Some(0));
        let Ok(other) = DrivePath::parse(&other) else { return Ok(()) };
        let other_rule = Rule {
            pattern: Pattern::from_path(&other).expect("the path is short"),
            include_subfolders: true,
            placement: Placement::Excluded
        };
        prop_assert_eq!(&other_rule.to_string().parse::<Rule>().expect("its own output is valid"), &other_rule);
        prop_assert_eq!(rules.placement(&other, NodeKind::Folder).rule.is_some(), other == at);
    }
}

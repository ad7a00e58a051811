//! Checks the manual against the code.
//!
//! Three reference pages end in a part that is generated from a table in the server. After you change such a table, run these
//! tests with `PINION_BLESS=1` to rewrite the pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use pinion_command::{LATER, TABLE};
use pinion_config::SETTINGS;
use pinion_node::admin::Process;

use crate::tree::{files, root, text};

/// Everything after this line of a page is generated.
const MARKER: &str =
    "<!-- Generated from here on. To update: PINION_BLESS=1 cargo test --workspace manual -->\n";
const COLUMNS_MAX: usize = 100;
const README_WORDS_MAX: usize = 900;

/// Fills a paragraph to the width of the manual.
fn wrap(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= COLUMNS_MAX => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn check_generated(page: &str, generated: &str) {
    let path = root().join("docs/reference").join(page);
    let content = text(&path);
    let (introduction, current) = content.split_once(MARKER).expect("the page has the marker");
    if std::env::var_os("PINION_BLESS").is_some() {
        std::fs::write(&path, [introduction, MARKER, generated].concat()).expect("the page is writable");
    } else {
        assert!(current == generated, "{page} is out of date: run this test with PINION_BLESS=1");
    }
}

#[test]
fn configuration_page_matches_the_settings() {
    let mut page = String::new();
    for section in SETTINGS.chunk_by(|a, b| a.heading() == b.heading()) {
        let _ = write!(page, "\n## {}\n", section[0].heading());
        for setting in section {
            let live = if setting.is_live() { " **Live.**" } else { "" };
            let docs = wrap(&format!("{}.", setting.docs.replace('*', "\\*")));
            let facts = wrap(&format!("Value: {}. Default: {}.{live}", setting.expected(), setting.default));
            let _ = write!(page, "\n### `{}`\n\n{docs}\n\n{facts}\n", setting.name);
        }
    }
    check_generated("configuration.md", &page);
}

#[test]
fn metrics_page_matches_a_scrape() {
    let scrape = Process::look().metrics() + &crate::grafana::sample_scrape();
    let mut rows = BTreeSet::new();
    for family in scrape.split("# HELP ").skip(1) {
        let (name, help) = family.lines().next().and_then(|line| line.split_once(' ')).expect("a help line");
        let kind = family.lines().find_map(|line| line.strip_prefix("# TYPE ")?.split(' ').nth(1));
        let kind = kind.expect("a type line");
        let sample = family.lines().skip(1).find(|line| line.starts_with(name));
        let sample = sample.unwrap_or_else(|| panic!("the sample scrape has no value of {name}"));
        let labels = sample.split(['{', ',']).skip(1).filter_map(|pair| Some(pair.split_once('=')?.0));
        let labels = labels.collect::<Vec<_>>().join(", ");
        let suffix = if kind == "counter" { "_total" } else { "" };
        rows.insert(format!("| `{name}{suffix}` | {kind} | {labels} | {} |\n", help.trim_end_matches('.')));
    }
    let rows: String = rows.into_iter().collect();
    check_generated(
        "metrics.md",
        &format!("\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n{rows}"),
    );
}

#[test]
fn commands_page_matches_the_command_table() {
    let list = |names: BTreeSet<&str>| {
        let names: Vec<String> = names.iter().map(|name| format!("`{}`", name.to_uppercase())).collect();
        wrap(&names.join(", "))
    };
    let mut families: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut containers = BTreeMap::new();
    for spec in TABLE.iter() {
        families.entry(spec.group).or_default().insert(spec.name);
        if !spec.subcommands.is_empty() {
            containers.insert(
                spec.name.to_uppercase(),
                spec.subcommands.iter().map(|sub| sub.short_name()).collect(),
            );
        }
    }
    let mut page = "\n## Supported commands\n".to_owned();
    for (family, names) in families {
        let _ = write!(page, "\n### {family}\n\n{}\n", list(names));
    }
    page += "\n## Supported subcommands\n";
    for (container, names) in containers {
        let _ = write!(page, "\n### `{container}`\n\n{}\n", list(names));
    }
    let _ = write!(page, "\n## Not supported\n\n{}\n", list(LATER.iter().copied().collect()));
    check_generated("commands.md", &page);
}

#[test]
fn tools_page_lists_every_subcommand() {
    let page = text(&root().join("docs/reference/tools.md"));
    for program in ["pinionctl", "pinion-bench", "pinion-sim"] {
        let Some(path) = crate::built::program(program) else { continue };
        let help = Command::new(path).arg("--help").output().expect("the program runs").stdout;
        let help = String::from_utf8(help).expect("the help is text");
        let entries = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let names: Vec<&str> = entries.filter(|name| name.starts_with(char::is_lowercase)).collect();
        assert!(!names.is_empty(), "no subcommand was found in:\n{help}");
        for name in names.into_iter().filter(|name| *name != "help") {
            assert!(page.contains(&format!("`{program} {name}")), "tools.md lacks `{program} {name}`");
        }
    }
}

#[test]
fn readme_is_short() {
    let words = text(&root().join("README.md")).split_whitespace().count();
    assert!(words < README_WORDS_MAX, "README.md has {words} words");
}

/// Whether `page` has a heading whose link target is `anchor`.
fn has_anchor(page: &str, anchor: &str) -> bool {
    page.lines().filter(|line| line.starts_with('#')).any(|heading| {
        let title = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor
    })
}

/// The links of `page`, which is stored at `path`, that lead nowhere, and the source paths in it that do not exist.
fn dead_references<'a>(path: &Path, page: &'a str) -> Vec<&'a str> {
    let links = page.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let is_dead = |link: &&str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() { path.to_owned() } else { path.with_file_name(file) };
        !target.exists() || !(anchor.is_empty() || has_anchor(&text(&target), anchor))
    };
    let is_source = |code: &&str| {
        let top = ["bench/", "core/", "docs/", "lsm/", "shard/", "tools/", "wal/", ".ci/"];
        top.iter().any(|dir| code.starts_with(dir)) && !code.contains([' ', '{', '*', '\n'])
    };
    let sources = page.split('`').skip(1).step_by(2).filter(is_source);
    let links = links.filter(|link| !link.contains("://")).filter(is_dead);
    links.chain(sources.filter(|source| !root().join(source).exists())).collect()
}

#[test]
fn links_and_source_paths_exist() {
    let readme = root().join("README.md");
    let sample = "[a](LICENSE) [b](gone.md) [c](#pinion) [d](#gone) `wal/src` `wal/gone.rs`";
    assert_eq!(dead_references(&readme, sample), ["gone.md", "#gone", "wal/gone.rs"]);
    let mut dead = Vec::new();
    for (relative, path) in files("md") {
        let page = text(&path);
        dead.extend(dead_references(&path, &page).iter().map(|target| format!("{relative}: {target}")));
    }
    assert!(dead.is_empty(), "these do not exist:\n{}", dead.join("\n"));
}

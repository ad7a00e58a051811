//! Generates `docs/reference/redis-compatibility.md` from the command table and its list of differences.

#![expect(clippy::disallowed_methods, reason = "the page is a real file")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use pinion_command::{LATER, Spec, TABLE};

const DIFFERENCES: &str = include_str!("../../command/src/differences.txt");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/redis-compatibility.md");
const BLESS: &str = "PINION_BLESS=1 cargo test -p pinion-core --test it compatibility";
const COLUMNS_MAX: usize = 100;

/// One difference, or one reason for missing commands.
struct Row<'a> {
    /// Empty for a difference of the whole server.
    commands: Vec<&'a str>,
    cells: Vec<&'a str>,
}

struct Section<'a> {
    title: &'a str,
    rows: Vec<Row<'a>>,
}

fn specs() -> impl Iterator<Item = &'static Spec> {
    TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

/// Parses a list of differences, and checks it against the command table.
fn parse(text: &str) -> Result<Vec<Section<'_>>, String> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in text.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            sections.push(Section { title, rows: Vec::new() });
        } else if !line.is_empty() && !line.starts_with('#') {
            let mut cells: Vec<&str> = line.split(" | ").collect();
            let commands = cells.remove(0).split(' ').filter(|name| *name != "*").collect();
            let row = Row { commands, cells };
            check(&row, sections.len() == 1).map_err(|problem| format!("{problem}, in the row: {line}"))?;
            sections.last_mut().ok_or("a row precedes the first section")?.rows.push(row);
        }
    }
    let missing = &sections.first().ok_or("there is no section")?.rows;
    match LATER.iter().find(|name| !missing.iter().any(|row| row.commands.contains(name))) {
        Some(name) => Err(format!("the missing command {name} needs a reason in the first section")),
        None => Ok(sections),
    }
}

fn check(row: &Row<'_>, is_missing: bool) -> Result<(), String> {
    let count = if is_missing { 1 } else { 4 };
    if row.cells.len() != count || row.cells.iter().any(|cell| cell.trim().is_empty() || cell.contains('|')) {
        return Err(format!("{count} cells of text must follow the commands"));
    }
    for name in &row.commands {
        if is_missing && !LATER.contains(name) {
            return Err(format!("{name} is not missing and must be removed"));
        }
        if !is_missing && !specs().any(|spec| spec.name == *name) {
            return Err(format!("{name} is not in the command table"));
        }
    }
    Ok(())
}

/// Command names as the manual writes them, sorted and without repeats.
fn names<'a>(commands: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let sorted: BTreeSet<&str> = commands.into_iter().collect();
    sorted.iter().map(|name| format!("`{}`", name.to_uppercase().replace('|', " "))).collect()
}

/// A sentence that lists `names`, filled to the width of the manual.
fn sentence(start: &str, names: &[String]) -> String {
    let (mut text, mut column) = (start.to_owned(), start.len());
    for (at, name) in names.iter().enumerate() {
        let fits = column + name.len() + 2 <= COLUMNS_MAX;
        column = if fits { column + name.len() + 2 } else { name.len() + 1 };
        let end = if at + 1 == names.len() { '.' } else { ',' };
        let _ = write!(text, "{}{name}{end}", if fits { ' ' } else { '\n' });
    }
    text
}

fn render(sections: &[Section<'_>]) -> String {
    let (missing, sections) = sections.split_first().expect("it was checked");
    let mut page = format!("\n## {}\n\n| Commands | Reason |\n|---|---|\n", missing.title);
    for row in &missing.rows {
        let _ = writeln!(page, "| {} | {} |", names(row.commands.iter().copied()).join(", "), row.cells[0]);
    }
    let is_later = |spec: &&Spec| spec.since > "7.0.99";
    let later = names(specs().filter(is_later).map(|spec| spec.name));
    let _ = writeln!(page, "\n## Additional commands\n\n{}", sentence("From Redis after 7.0:", &later));
    page += "\n`PINION` is Pinion's own command.\n";
    let mut listed = BTreeSet::from(["pinion"]);
    for Section { title, rows } in sections {
        let commands: Vec<&str> = rows.iter().flat_map(|row| &row.commands).copied().collect();
        listed.extend(commands.iter().map(|name| name.split_once('|').map_or(*name, |names| names.0)));
        let _ = writeln!(page, "\n## {title}\n");
        if !commands.is_empty() {
            let _ = writeln!(page, "{}\n", sentence("Commands:", &names(commands)));
        }
        page += "| Case | Redis | Pinion | Reason |\n|---|---|---|---|\n";
        for row in rows {
            let _ = writeln!(page, "| {} |", row.cells.join(" | "));
        }
    }
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for spec in TABLE.iter().filter(|spec| !listed.contains(spec.name)) {
        groups.entry(spec.group).or_default().push(spec.name);
    }
    page += "\n## Commands without a difference of their own\n\n";
    page +=
        "The differences of the whole server or of a data type, and the size limits, still apply to them.\n";
    for (group, commands) in groups {
        let _ = writeln!(page, "\n{}", sentence(&format!("**{group}:**"), &names(commands)));
    }
    page
}

#[test]
fn compatibility_page_matches_the_command_table() {
    let sections = parse(DIFFERENCES).unwrap_or_else(|problem| panic!("differences.txt: {problem}"));
    let marker = format!("<!-- Generated from here on. To update: {BLESS} -->\n");
    let current = std::fs::read_to_string(PAGE).expect("the page is readable");
    let (introduction, _) = current.split_once(&marker).expect("the page has the marker");
    let page = [introduction, &marker, &render(&sections)].concat();
    if std::env::var_os("PINION_BLESS").is_some() {
        std::fs::write(PAGE, page).expect("the page is writable");
    } else {
        assert!(current == page, "the page is out of date: edit differences.txt, and run {BLESS}");
    }
}

#[test]
fn differences_that_contradict_the_command_table_are_rejected() {
    let missing = format!("## Missing\n{} | reason\n", LATER.join(" "));
    assert!(parse(&format!("{missing}## A\nget client|id | a | b | c | d\n* | a | b | c | d")).is_ok());
    for (text, problem) in [
        ("## Missing\n".to_owned(), "needs a reason"),
        (format!("{missing}get | reason"), "get is not missing"),
        (format!("{missing}## A\nget client|x | a | b | c | d"), "client|x is not in the command table"),
        (format!("{missing}## A\nget | a | b | c"), "4 cells"),
        (format!("{missing}## A\nget | a | b | c | "), "4 cells"),
    ] {
        assert!(parse(&text).is_err_and(|error| error.contains(problem)), "{text}");
    }
}

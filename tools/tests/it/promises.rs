//! Checks `docs/internals/promises.md` against the tests in the source tree.
//!
//! A promise is a `### ID` heading followed by list items. `Tests:` names functions in backticks, and the doc comment of each
//! must mention the id. `Fails with:` names a planted bug in backticks, which must exist in the code, or describes a change.
//! `Not yet:` gives the reason why a promise has no tests.

use std::collections::{BTreeMap, BTreeSet};

use crate::tree::{files, root, text};

/// How many promises each family has.
const FAMILIES: [(char, u32); 8] =
    [('T', 15), ('Q', 1), ('M', 9), ('L', 4), ('S', 9), ('D', 10), ('O', 12), ('B', 4)];

struct Row {
    id: String,
    tests: Vec<String>,
    later: Option<String>,
    planted: String,
}

/// What the tree says: test functions with the ids their doc comments name, and planted bugs that the code asks for.
#[derive(Default)]
struct Evidence {
    tests: BTreeMap<String, BTreeSet<String>>,
    planted: BTreeSet<String>,
}

fn ids() -> Vec<String> {
    FAMILIES.iter().flat_map(|&(family, count)| (1..=count).map(move |n| format!("{family}{n}"))).collect()
}

fn in_backticks(cell: &str) -> Vec<String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// The promises on the page, in order.
fn rows(page: &str) -> Vec<Row> {
    let known = ids();
    // An indented line continues a list item.
    let page = page.replace("\n  ", " ");
    let row = |section: &str| {
        let id = section.lines().next().unwrap_or_default().to_owned();
        assert!(known.contains(&id), "{id} is not a promise");
        let item = |label: &str| section.lines().find_map(|line| line.strip_prefix(label)).map(str::trim);
        Row {
            id,
            tests: in_backticks(item("- Tests:").unwrap_or_default()),
            later: item("- Not yet:").map(str::to_owned),
            planted: item("- Fails with:").unwrap_or_default().to_owned(),
        }
    };
    page.split("\n### ").skip(1).map(row).collect()
}

fn ids_in(doc: &str) -> BTreeSet<String> {
    let words = doc.split(|c: char| !c.is_ascii_alphanumeric());
    let known: BTreeSet<String> = ids().into_iter().collect();
    words.filter(|word| known.contains(*word)).map(str::to_owned).collect()
}

fn read_evidence(source: &str, evidence: &mut Evidence) {
    let mut doc = BTreeSet::new();
    let mut is_test = false;
    for line in source.lines() {
        let line = line.trim_start();
        if let Some(comment) = line.strip_prefix("///") {
            doc.extend(ids_in(comment));
        } else if line.starts_with("#[test]") {
            is_test = true;
        } else if !is_test {
            if !line.starts_with("#[") {
                doc.clear();
            }
        } else if let Some(rest) = line.split("fn ").nth(1).filter(|_| !line.starts_with("//")) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            evidence.tests.entry(name.to_owned()).or_default().extend(std::mem::take(&mut doc));
            is_test = false;
        }
    }
    for call in source.split("planted::is(\"").skip(1) {
        evidence.planted.extend(call.split('"').next().map(str::to_owned));
    }
}

/// Everything in `rows` that `evidence` does not bear out.
fn complaints(rows: &[Row], evidence: &Evidence) -> Vec<String> {
    let mut found = Vec::new();
    for id in ids() {
        match rows.iter().filter(|row| row.id == id).count() {
            1 => {}
            0 => found.push(format!("{id}: no section")),
            n => found.push(format!("{id}: {n} sections")),
        }
    }
    for row in rows {
        let id = &row.id;
        let claimed = evidence.tests.iter().find(|(_, ids)| ids.contains(id));
        match (&row.later, claimed) {
            (Some(reason), _) if reason.len() < 10 => found.push(format!("{id}: `Not yet` without a reason")),
            (Some(_), Some((test, _))) => {
                found.push(format!("{id}: marked `Not yet`, but the test {test} covers it"));
            }
            (None, _) if row.tests.is_empty() => found.push(format!("{id}: no test and no `Not yet`")),
            _ => {}
        }
        for test in &row.tests {
            match evidence.tests.get(test) {
                None => found.push(format!("{id}: there is no test {test}")),
                Some(ids) if !ids.contains(id) => {
                    found.push(format!("{id}: the doc comment of {test} does not name it"));
                }
                Some(_) => {}
            }
        }
        if row.later.is_none() && row.planted.len() < 3 {
            found.push(format!("{id}: no planted change"));
        }
        for bug in in_backticks(&row.planted) {
            if !evidence.planted.contains(&bug) {
                found.push(format!("{id}: no code asks for the planted bug {bug}"));
            }
        }
    }
    found
}

#[test]
fn every_promise_has_its_tests_or_a_reason() {
    let mut evidence = Evidence::default();
    for (_, path) in files("rs") {
        read_evidence(&text(&path), &mut evidence);
    }
    let rows = rows(&text(&root().join("docs/internals/promises.md")));
    let found = complaints(&rows, &evidence);
    assert!(found.is_empty(), "docs/internals/promises.md is out of date:\n{}", found.join("\n"));
}

/// A page with the given section for D1, on which every other promise is postponed.
fn page(d1: &str) -> Vec<Row> {
    let section = |id: &String| match id.as_str() {
        "D1" if d1.is_empty() => String::new(),
        "D1" => format!("\n### D1\n\nA statement.\n\n{d1}\n"),
        _ => format!("\n### {id}\n\n- Not yet: has its own reason\n"),
    };
    rows(&ids().iter().map(section).collect::<String>())
}

#[test]
fn a_false_table_is_found_out() {
    let mut evidence = Evidence::default();
    let source = "/// D1: kept.\n#[test]\nfn kept() {}\n#[test]\nfn idle() {}\nif planted::is(\"lost\") {}\n";
    read_evidence(source, &mut evidence);
    let of = |d1: &str| complaints(&page(d1), &evidence);
    assert!(of("- Tests: `kept`\n- Fails with: `lost`").is_empty());
    assert!(of("- Tests:\n  `kept`\n- Fails with: drop the sync").is_empty());
    for breach in [
        "- Tests: `kept`,\n  `gone`\n- Fails with: `lost`",
        "- Tests: `idle`\n- Fails with: `lost`",
        "- Tests: `kept`\n- Fails with: `never`",
        "- Tests: `kept`",
        "- Fails with: `lost`",
        "- Not yet: no",
        "- Not yet: it has not been reached",
        "",
    ] {
        assert_eq!(of(breach).len(), 1, "{breach}: {:?}", of(breach));
    }
}

//! Test support: checks that each part of a crate depends only on the parts below it.
//!
//! The checker reads source text as rustfmt lays it out. It follows `crate::` paths, `super::` paths and
//! the re-exports of `lib.rs`. It skips comment lines and modules named `tests`.

use std::collections::BTreeMap;
use std::path::Path;

use pinion_io::collect::CollectTree as _;

/// The code of a crate.
#[derive(Debug)]
pub struct Sources {
    /// The code of each module, by its path.
    modules: BTreeMap<String, String>,
    /// What each name that `lib.rs` imports refers to.
    aliases: BTreeMap<String, String>,
}

impl Sources {
    /// Takes the text of `lib.rs`, and the path and text of each module.
    #[must_use]
    pub fn new(lib: &str, modules: &[(&str, &str)]) -> Self {
        let modules = modules.iter().map(|&(path, text)| (path.to_owned(), code_of(text))).collect_tree();
        Self { modules, aliases: aliases_of(&code_of(lib)) }
    }

    /// Reads the `src` directory of a package.
    ///
    /// # Panics
    /// If the sources cannot be read, or contain no module.
    #[must_use]
    pub fn read(package: &str) -> Self {
        let src = Path::new(package).join("src");
        let mut sources = Self::new(&read_text(&src.join("lib.rs")), &[]);
        sources.read_modules(&src, "");
        assert!(!sources.modules.is_empty(), "{package} has no modules");
        sources
    }

    fn read_modules(&mut self, directory: &Path, prefix: &str) {
        for entry in std::fs::read_dir(directory).expect("the directory is readable") {
            let path = entry.expect("the entry is readable").path();
            let name = path.file_stem().and_then(|stem| stem.to_str()).expect("the name is text");
            if name == "tests" || prefix.is_empty() && ["lib", "main"].contains(&name) {
                continue;
            }
            if path.is_dir() {
                self.read_modules(&path, &format!("{prefix}{name}::"));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let module = format!("{prefix}{name}");
                self.modules.insert(module, code_of(&read_text(&path)));
            }
        }
    }

    /// Each module with each path that it names. Paths start at the crate root.
    #[must_use]
    pub fn imports(&self) -> Vec<(&str, String)> {
        let imports = self.imports_from(&["crate::", "super::"]);
        imports.into_iter().map(|(module, path)| (module, self.resolve(module, &path))).collect()
    }

    /// Each module with each path that it names below one of these prefixes, as written.
    #[must_use]
    pub fn imports_from(&self, prefixes: &[&str]) -> Vec<(&str, String)> {
        let mut imports = Vec::new();
        for (module, code) in &self.modules {
            let mut paths = Vec::new();
            for (at, _) in prefixes.iter().flat_map(|prefix| code.match_indices(prefix)) {
                if !code[..at].ends_with(is_path_char) {
                    expand("", &code[at..], &mut paths);
                }
            }
            imports.extend(paths.into_iter().map(|(path, _)| (module.as_str(), path)));
        }
        imports
    }

    fn resolve(&self, module: &str, path: &str) -> String {
        let mut segments: Vec<&str> = module.split("::").collect();
        for segment in path.split("::") {
            match segment {
                "crate" => segments.clear(),
                "super" => _ = segments.pop(),
                name => segments.push(name),
            }
        }
        let path = segments.join("::");
        // A re-exported function may have the name of a module.
        let is_alias = |name: &str| is_within(&path, name) && !self.modules.contains_key(name);
        match self.aliases.iter().find(|(name, _)| is_alias(name)) {
            Some((name, target)) => format!("{target}{}", &path[name.len()..]),
            None => path,
        }
    }

    /// Describes each import from a higher layer, and each module that is in no layer.
    ///
    /// `layers` lists the parts, lowest first. Parts in one layer may import each other.
    #[must_use]
    pub fn violations(&self, layers: &[&[&str]]) -> Vec<String> {
        let layer_of =
            |path: &str| layers.iter().rposition(|all| all.iter().any(|part| is_within(path, part)));
        let unlisted = self.modules.keys().filter(|module| layer_of(module).is_none());
        let mut found: Vec<_> = unlisted.map(|module| format!("{module} is in no layer")).collect();
        for (module, path) in self.imports() {
            // A glob of the crate root imports every part.
            if path == "*" || layer_of(&path) > layer_of(module) {
                found.push(format!("{module} imports {path}"));
            }
        }
        found
    }

    /// Describes each inherent `impl` block outside the top-level part that defines its type. A lower
    /// part could call its methods without an import.
    #[must_use]
    pub fn foreign_impls(&self) -> Vec<String> {
        let imports = self.imports();
        let mut found = Vec::new();
        for (module, code) in &self.modules {
            let part = module.split_once("::").map_or(module.as_str(), |(part, _)| part);
            for name in code.lines().filter_map(inherent_impl) {
                let path = self.resolve(module, name);
                let is_import = |path: &str| path.rsplit("::").next() == Some(name);
                let import = imports.iter().find(|(user, path)| user == module && is_import(path));
                let path = import.map_or(&path, |(_, path)| path);
                if !is_within(path, part) {
                    found.push(format!("{module} adds methods to {path}"));
                }
            }
        }
        found
    }

    /// The violations of an order with one part in each layer, and all foreign `impl` blocks.
    #[must_use]
    pub fn strict_violations(&self, order: &[&str]) -> Vec<String> {
        [self.violations(&order.chunks(1).collect::<Vec<_>>()), self.foreign_impls()].concat()
    }
}

/// Whether `path` is `module` or lies inside it.
#[must_use]
pub fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

fn read_text(path: &Path) -> String {
    std::fs::read_to_string(path).expect("the source is readable")
}

/// The text without comment lines and unit tests.
fn code_of(text: &str) -> String {
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    lines.filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect()
}

fn is_path_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

fn split_path(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_path_char(c) && c != '*').unwrap_or(text.len()))
}

/// Appends each path of the use tree at the start of `text`, with the name that it binds. Returns the
/// remaining text.
fn expand<'a>(prefix: &str, text: &'a str, paths: &mut Vec<(String, String)>) -> &'a str {
    let (head, rest) = split_path(text.trim_start());
    let path = format!("{prefix}{head}");
    let Some(mut rest) = rest.strip_prefix('{') else {
        let path = path.trim_end_matches("::self");
        let last = path.rsplit_once("::").map_or(path, |(_, last)| last);
        let (name, rest) = rest.strip_prefix(" as ").map(split_path).unwrap_or((last, rest));
        paths.push((path.to_owned(), name.to_owned()));
        return rest;
    };
    while rest.trim_start().starts_with(|c| is_path_char(c) || c == '*') {
        rest = expand(&path, rest, paths).trim_start_matches(',');
    }
    rest.trim_start().strip_prefix('}').expect("the list has an end")
}

/// The imports of a crate root and of its inline modules.
fn aliases_of(lib: &str) -> BTreeMap<String, String> {
    let (mut aliases, mut scope, mut at) = (BTreeMap::new(), String::new(), 0);
    for line in lib.split_inclusive('\n') {
        if let Some((_, name)) = line.strip_suffix(" {\n").and_then(|head| head.split_once("mod ")) {
            scope = format!("{name}::");
        } else if line == "}\n" {
            scope.clear();
        } else if let Some(start) = line.find("use ") {
            let mut paths = Vec::new();
            expand("", &lib[at + start + "use ".len()..], &mut paths);
            for (path, name) in paths {
                let path = path.trim_start_matches("crate::").trim_start_matches("super::");
                aliases.insert(format!("{scope}{name}"), path.to_owned());
            }
        }
        at += line.len();
    }
    aliases
}

/// The type whose inherent `impl` block begins on this line.
fn inherent_impl(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    let rest = rest.strip_prefix(' ').or_else(|| Some(rest.split_once("> ")?.1))?;
    Some(split_path(rest).0)
}

#[cfg(test)]
mod tests {
    use super::Sources;

    const LIB: &str = "pub mod both {\n    pub use crate::high::Up;\n    pub use crate::low::Down;\n}\n\
                       pub use high::{\n    Top, Inner as Renamed, low,\n};\npub use low::Bottom;";

    #[test]
    fn upward_dependencies_are_found_in_every_form() {
        for (module, text, expected) in [
            ("mid", "use crate::high::A;", "mid imports high::A"),
            ("mid", "use crate::{low::{A as B, c::*}, high::{self},\n};", "mid imports high"),
            ("mid", "fn f(_: crate::Top) {}", "mid imports high::Top"),
            ("mid", "use crate::Renamed;", "mid imports high::Inner"),
            ("mid", "use crate::both::{Down, Up};", "mid imports high::Up"),
            ("mid", "use super::*;", "mid imports *"),
            ("mid::a", "use super::super::high::A;", "mid::a imports high::A"),
            ("mid::a", "use super::high::A;\nimpl A {}", ""),
            ("mid", "// crate::high::A\nmod tests {\nuse crate::high::A;", ""),
            ("mid", "use crate::Bottom;\nimpl<'a> Bottom<'a> {}", "mid adds methods to low::Bottom"),
            ("mid", "impl crate::low::A {}", "mid adds methods to low::A"),
            ("mid", "use crate::low::A;\nimpl Trait for A {}", ""),
            ("new", "", "new is in no layer"),
        ] {
            let sources = Sources::new(LIB, &[("low", ""), (module, text)]);
            assert_eq!(sources.strict_violations(&["low", "mid", "high"]).join("\n"), expected, "{text}");
        }
    }
}

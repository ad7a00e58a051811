//! Tokens, placeholders and document paths: what all kinds of expression share.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::LazyLock;

use pinion_io::collect::CollectTree as _;

use super::Scope;
use super::path::{Path, PathSegment};
use crate::dynamodb::error::{Error, Kind, Result, invalid, require};
use crate::dynamodb::value::{DEPTH_MAX, Value};

const EXPRESSION_BYTES_MAX: usize = 4 << 10;
/// The most levels of parentheses, `NOT` and function calls. It bounds recursion.
const NESTING_MAX: u32 = 150;
const OPERATORS_MAX: u32 = 300;

/// The words that AWS does not allow as attribute names in an expression.
static RESERVED: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("reserved.txt").split_whitespace().collect_tree());

pub struct Parser<'a> {
    scope: &'a mut Scope,
    /// The text that is left. It never begins with white space.
    rest: &'a str,
    nesting: u32,
    operators: u32,
}

/// The first token of a text, which is empty at its end.
fn token(text: &str) -> &str {
    let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
    let length = match text.chars().next() {
        None => 0,
        Some(first) if is_word(first) || first == '#' || first == ':' => {
            text[1..].find(|char| !is_word(char)).map_or(text.len(), |length| 1 + length)
        }
        Some(_) if ["<>", "<=", ">="].iter().any(|pair| text.starts_with(pair)) => 2,
        Some(first) => first.len_utf8(),
    };
    &text[..length]
}

impl<'a> Parser<'a> {
    /// Parses a whole text with a rule.
    pub fn parse<T>(
        scope: &'a mut Scope,
        text: &'a str,
        rule: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        require!(text.len() <= EXPRESSION_BYTES_MAX, "Expression size has exceeded the maximum of 4 KB");
        let mut parser = Self { scope, rest: text.trim_ascii_start(), nesting: 0, operators: 0 };
        require!(!parser.rest.is_empty(), "The expression can not be empty");
        let parsed = rule(&mut parser)?;
        if parser.rest.is_empty() { Ok(parsed) } else { Err(parser.syntax_error()) }
    }

    pub fn peek(&self) -> &'a str {
        token(self.rest)
    }

    fn after_token(&self) -> &'a str {
        self.rest[self.peek().len()..].trim_ascii_start()
    }

    /// Consumes the next token if it is this symbol or keyword.
    pub fn eat(&mut self, expected: &str) -> bool {
        let is_next = self.peek().eq_ignore_ascii_case(expected);
        if is_next {
            self.rest = self.after_token();
        }
        is_next
    }

    pub fn expect(&mut self, expected: &str) -> Result<()> {
        if self.eat(expected) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub fn syntax_error(&self) -> Error {
        let token = if self.rest.is_empty() { "<EOF>" } else { self.peek() };
        let near = String::from_iter(self.rest.chars().take(24));
        Kind::Validation.error(format!("Syntax error; token: \"{token}\", near: \"{near}\""))
    }

    /// The name of the function whose call comes next.
    pub fn function(&self) -> Option<&'a str> {
        let is_call = self.after_token().starts_with('(');
        Some(self.peek()).filter(|name| is_call && name.starts_with(|char: char| char.is_ascii_alphabetic()))
    }

    /// Parses the call that comes next. `rule` parses its arguments.
    pub fn call<T>(&mut self, rule: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.count_operator()?;
        self.rest = self.after_token();
        self.parenthesized(rule)
    }

    pub fn parenthesized<T>(&mut self, rule: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.expect("(")?;
        let parsed = self.nested(rule)?;
        self.expect(")").map(|()| parsed)
    }

    pub fn nested<T>(&mut self, rule: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        require!(self.nesting < NESTING_MAX, "The expression has more than {NESTING_MAX} levels");
        self.nesting += 1;
        let parsed = rule(self);
        self.nesting -= 1;
        parsed
    }

    pub fn count_operator(&mut self) -> Result<()> {
        self.operators += 1;
        require!(self.operators <= OPERATORS_MAX, "The expression has more than {OPERATORS_MAX} operators");
        Ok(())
    }

    /// One or more elements with a separator between them.
    pub fn separated<T>(&mut self, separator: &str, rule: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut elements = vec![rule(self)?];
        while self.eat(separator) {
            elements.push(rule(self)?);
        }
        Ok(elements)
    }

    pub fn list<T>(&mut self, rule: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.separated(",", rule)
    }

    pub fn is_at_value(&self) -> bool {
        self.rest.starts_with(':')
    }

    pub fn value(&mut self) -> Result<Rc<Value>> {
        if !self.is_at_value() {
            return Err(self.syntax_error());
        }
        let key = self.peek();
        let Some(value) = self.scope.values.get(key).cloned() else {
            invalid!(
                "An expression attribute value used in expression is not defined; attribute value: {key}"
            )
        };
        self.scope.unused.remove(key);
        self.rest = self.after_token();
        Ok(value)
    }

    fn name(&mut self) -> Result<Rc<str>> {
        let word = self.peek();
        let name = if word.starts_with('#') {
            let Some(name) = self.scope.names.get(word) else {
                invalid!(
                    "An expression attribute name used in the document path is not defined; \
                     attribute name: {word}"
                )
            };
            self.scope.unused.remove(word);
            name.clone()
        } else if word.starts_with(|char: char| char.is_ascii_alphabetic()) {
            require!(
                !RESERVED.contains(word.to_ascii_uppercase().as_str()),
                "Attribute name is a reserved keyword; reserved keyword: {word}"
            );
            word.into()
        } else {
            return Err(self.syntax_error());
        };
        self.rest = self.after_token();
        Ok(name)
    }

    pub fn path(&mut self) -> Result<Path> {
        let mut path = Path { attribute: self.name()?, steps: Vec::new() };
        loop {
            if self.eat(".") {
                path.steps.push(PathSegment::Name(self.name()?));
            } else if self.eat("[") {
                path.steps.push(PathSegment::Index(self.peek().parse().map_err(|_| self.syntax_error())?));
                self.rest = self.after_token();
                self.expect("]")?;
            } else {
                require!(path.steps.len() < DEPTH_MAX, "The document path has too many nesting levels");
                return Ok(path);
            }
        }
    }
}

/// Fails if a constant operand of an operator has none of these types.
pub fn check_type(operator: &str, value: &Value, types: &[&str]) -> Result<()> {
    let found = value.type_name();
    require!(
        types.contains(&found),
        "Incorrect operand type for operator or function; operator or function: {operator}, \
         operand type: {found}"
    );
    Ok(())
}

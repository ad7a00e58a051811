//! The expression language: conditions, updates and projections.
//!
//! A [`Scope`] holds the placeholders of one request, and parses its expressions. Parsing resolves the
//! placeholders, so evaluation needs only an item.

mod condition;
mod parser;
mod path;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub use condition::{Comparator, Condition, Operand};
use parser::Parser;
pub use path::Projection;
pub use update::Update;

use pinion_io::collect::CollectTree as _;

use super::error::{Kind, Result, require};
use super::value::{Item, Value};

const PLACEHOLDER_BYTES_MAX: usize = 255;
/// All names and values that the placeholders of a request stand for.
const SUBSTITUTION_BYTES_MAX: usize = 2 << 20;

/// `ExpressionAttributeNames`.
pub type Names = BTreeMap<String, String>;

pub struct Scope {
    names: BTreeMap<String, Rc<str>>,
    values: BTreeMap<String, Rc<Value>>,
    unused: BTreeSet<String>,
}

impl Scope {
    pub fn new(names: Option<Names>, values: Option<Item>) -> Result<Self> {
        require!(!names.as_ref().is_some_and(Names::is_empty), "ExpressionAttributeNames must not be empty");
        require!(!values.as_ref().is_some_and(Item::is_empty), "ExpressionAttributeValues must not be empty");
        let (names, values) = (names.unwrap_or_default(), values.unwrap_or_default());
        require!(names.values().all(|name| !name.is_empty()), "ExpressionAttributeNames has an empty name");
        values.values().try_for_each(|value| value.check(1))?;
        let bytes: usize = names.values().map(String::len).chain(values.values().map(Value::size)).sum();
        require!(bytes <= SUBSTITUTION_BYTES_MAX, "Expression attribute names and values exceed 2 MB");
        for (key, sign) in names.keys().map(|key| (key, '#')).chain(values.keys().map(|key| (key, ':'))) {
            require!(
                key.starts_with(sign) && (2..=PLACEHOLDER_BYTES_MAX).contains(&key.len()),
                "Invalid placeholder \"{key}\": it must begin with '{sign}', and have 2 to 255 bytes"
            );
        }
        Ok(Self {
            unused: names.keys().chain(values.keys()).cloned().collect_tree(),
            names: names.into_iter().map(|(key, name)| (key, name.into())).collect_tree(),
            values: values.into_iter().map(|(key, value)| (key, value.into())).collect_tree(),
        })
    }

    fn parse<T>(
        &mut self,
        parameter: &str,
        text: Option<&str>,
        rule: impl FnOnce(&mut Parser) -> Result<T>,
    ) -> Result<Option<T>> {
        let parsed = text.map(|text| Parser::parse(self, text, rule)).transpose();
        parsed.map_err(|error| Kind::Validation.error(format!("Invalid {parameter}: {}", error.message)))
    }

    pub fn condition(&mut self, parameter: &str, text: Option<&str>) -> Result<Option<Condition>> {
        self.parse(parameter, text, Condition::parse)
    }

    pub fn update(&mut self, text: Option<&str>) -> Result<Option<Update>> {
        self.parse("UpdateExpression", text, Update::parse)
    }

    pub fn projection(&mut self, text: Option<&str>) -> Result<Option<Projection>> {
        self.parse("ProjectionExpression", text, |parser| Projection::new(&parser.list(Parser::path)?))
    }

    /// Fails if no expression has used one of the placeholders.
    pub fn finish(self) -> Result<()> {
        let Some(key) = self.unused.first() else { return Ok(()) };
        let parameter = if key.starts_with('#') { "Names" } else { "Values" };
        Err(Kind::Validation.error(format!(
            "Value provided in ExpressionAttribute{parameter} unused in expressions: keys: {{{key}}}"
        )))
    }
}

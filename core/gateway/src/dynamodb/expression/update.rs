//! Update expressions. All operands and list indexes refer to the item before the update.

use std::rc::Rc;

use super::parser::{Parser, check_type};
use super::path::{Path, Projection};
use crate::dynamodb::error::{Error, Kind, Result, invalid, require};
use crate::dynamodb::number::Number;
use crate::dynamodb::value::{Item, Value, check_item_size};

/// The right side of an assignment.
#[derive(Debug)]
enum Term {
    Path(Path),
    Value(Rc<Value>),
    IfNotExists(Path, Box<Term>),
    ListAppend(Box<[Term; 2]>),
    Sum { operands: Box<[Term; 2]>, is_difference: bool },
}

#[derive(Debug)]
enum Action {
    Set(Term),
    Remove,
    Add(Rc<Value>),
    Delete(Rc<Value>),
}

/// Actions in the order of their paths, which do not overlap.
#[derive(Debug, Default)]
pub struct Update(Vec<(Path, Action)>);

fn wrong_type() -> Error {
    Kind::Validation.error("An operand in the update expression has an incorrect data type")
}

fn sum(left: &Number, right: &Number) -> Result<Value> {
    left.plus(right).map(Value::Number).map_err(|why| Kind::Validation.error(why))
}

impl Term {
    fn parse(parser: &mut Parser) -> Result<Self> {
        let (left, symbol) = (Self::operand(parser)?, parser.peek());
        if !parser.eat("+") && !parser.eat("-") {
            return Ok(left);
        }
        parser.count_operator()?;
        let operands = [left.typed(symbol, "N")?, Self::operand(parser)?.typed(symbol, "N")?].into();
        Ok(Self::Sum { operands, is_difference: symbol == "-" })
    }

    fn operand(parser: &mut Parser) -> Result<Self> {
        let second = |parser: &mut Parser| parser.expect(",").and_then(|()| Self::operand(parser));
        match parser.function() {
            Some("if_not_exists") => {
                parser.call(|parser| Ok(Self::IfNotExists(parser.path()?, second(parser)?.into())))
            }
            Some(name @ "list_append") => parser.call(|parser| {
                let lists = [Self::operand(parser)?.typed(name, "L")?, second(parser)?.typed(name, "L")?];
                Ok(Self::ListAppend(lists.into()))
            }),
            Some(name) => invalid!("The function is not allowed in an update expression; function: {name}"),
            None if parser.peek() == "(" => parser.parenthesized(Self::parse),
            None if parser.is_at_value() => parser.value().map(Self::Value),
            None => parser.path().map(Self::Path),
        }
    }

    fn typed(self, operator: &str, wanted: &str) -> Result<Self> {
        if let Self::Value(value) = &self {
            check_type(operator, value, &[wanted])?;
        }
        Ok(self)
    }

    /// `bytes` counts what the update has copied. All of that ends up in the item, except for the operands of
    /// sums and the frames of appended lists. So the count bounds memory without refusing a valid update.
    fn evaluate(&self, item: &Item, bytes: &mut usize) -> Result<Value> {
        let mut copy = |value: &Value| {
            *bytes += value.size();
            check_item_size(*bytes / 2).map(|()| value.clone())
        };
        match self {
            Self::Value(value) => copy(value),
            Self::Path(path) => match path.get(item) {
                Some(value) => copy(value),
                None => {
                    invalid!("The provided expression refers to an attribute that does not exist in the item")
                }
            },
            Self::IfNotExists(path, default) => match path.get(item) {
                Some(value) => copy(value),
                None => default.evaluate(item, bytes),
            },
            Self::ListAppend(lists) => {
                match (lists[0].evaluate(item, bytes)?, lists[1].evaluate(item, bytes)?) {
                    (Value::List(mut list), Value::List(tail)) => {
                        list.extend(tail);
                        Ok(Value::List(list))
                    }
                    _ => Err(wrong_type()),
                }
            }
            Self::Sum { operands, is_difference } => {
                match (operands[0].evaluate(item, bytes)?, operands[1].evaluate(item, bytes)?) {
                    (Value::Number(left), Value::Number(right)) if *is_difference => {
                        sum(&left, &right.negated())
                    }
                    (Value::Number(left), Value::Number(right)) => sum(&left, &right),
                    _ => Err(wrong_type()),
                }
            }
        }
    }
}

impl Action {
    fn parse(clause: &str, parser: &mut Parser) -> Result<Self> {
        let mut value =
            |types| parser.value().and_then(|value| check_type(clause, &value, types).map(|()| value));
        match clause {
            "ADD" => value(&["N", "SS", "NS", "BS"]).map(Self::Add),
            "DELETE" => value(&["SS", "NS", "BS"]).map(Self::Delete),
            "REMOVE" => Ok(Self::Remove),
            _ => parser.expect("=").and_then(|()| Term::parse(parser)).map(Self::Set),
        }
    }

    /// The new value at its path.
    fn evaluate(&self, path: &Path, item: &Item, bytes: &mut usize) -> Result<Option<Value>> {
        Ok(match (self, path.get(item)) {
            (Self::Set(term), _) => Some(term.evaluate(item, bytes)?),
            (Self::Remove, _) | (Self::Delete(_), None) => None,
            (Self::Add(value), None) => Some(Term::Value(value.clone()).evaluate(item, bytes)?),
            (Self::Add(value), Some(old)) => {
                Some(match (old, Term::Value(value.clone()).evaluate(item, bytes)?) {
                    (Value::Number(old), Value::Number(number)) => sum(old, &number)?,
                    (Value::Strings(old), Value::Strings(set)) => Value::Strings(old.union(&set)),
                    (Value::Numbers(old), Value::Numbers(set)) => Value::Numbers(old.union(&set)),
                    (Value::Binaries(old), Value::Binaries(set)) => Value::Binaries(old.union(&set)),
                    _ => return Err(wrong_type()),
                })
            }
            (Self::Delete(value), Some(old)) => match (old, &**value) {
                (Value::Strings(old), Value::Strings(set)) => old.without(set).map(Value::Strings),
                (Value::Numbers(old), Value::Numbers(set)) => old.without(set).map(Value::Numbers),
                (Value::Binaries(old), Value::Binaries(set)) => old.without(set).map(Value::Binaries),
                _ => return Err(wrong_type()),
            },
        })
    }
}

impl Update {
    pub(super) fn parse(parser: &mut Parser) -> Result<Self> {
        let (mut actions, mut seen) = (Vec::new(), Vec::new());
        while let Some(clause) = ["SET", "REMOVE", "ADD", "DELETE"].into_iter().find(|word| parser.eat(word))
        {
            require!(
                !seen.contains(&clause),
                "The \"{clause}\" section can only be used once in an update expression"
            );
            seen.push(clause);
            actions.extend(parser.list(|parser| Ok((parser.path()?, Action::parse(clause, parser)?)))?);
        }
        actions.sort_by(|left, right| left.0.cmp(&right.0));
        Projection::new(actions.iter().map(|(path, _)| path))?;
        Ok(Self(actions))
    }

    /// Whether it changes a top-level attribute, or something inside it.
    pub fn changes(&self, attribute: &str) -> bool {
        self.0.iter().any(|(path, _)| &*path.attribute == attribute)
    }

    /// Whether it has actions, and all of them are `REMOVE` or `DELETE`.
    pub fn only_removes(&self) -> bool {
        !self.0.is_empty()
            && self.0.iter().all(|(_, action)| matches!(action, Action::Remove | Action::Delete(_)))
    }

    /// The paths that it changes, with or without those of `REMOVE`.
    pub fn projection(&self, has_removed: bool) -> Result<Projection> {
        let actions = self.0.iter().filter(|(_, action)| has_removed || !matches!(action, Action::Remove));
        Projection::new(actions.map(|(path, _)| path))
    }

    pub fn apply(&self, old: &Item) -> Result<Item> {
        let (mut new, mut removed, mut bytes) = (old.clone(), Vec::new(), 0);
        for (path, action) in &self.0 {
            path.check_parent(old)?;
            match action.evaluate(path, old, &mut bytes)? {
                Some(value) => path.set(&mut new, Some(value))?,
                None => removed.extend(path.get(old).map(|_| path)),
            }
        }
        // A removal shifts the later elements of its list, so the last path goes first.
        removed.into_iter().rev().try_for_each(|path| path.set(&mut new, None))?;
        Ok(new)
    }
}

//! Document paths, and projections of items onto them.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::dynamodb::error::{Error, Kind, Result, require};
use crate::dynamodb::value::{Item, Value};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathSegment {
    Name(Rc<str>),
    Index(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Path {
    /// The top-level attribute.
    pub attribute: Rc<str>,
    pub(super) steps: Vec<PathSegment>,
}

impl PathSegment {
    fn get<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        match (self, parent) {
            (Self::Name(name), Value::Map(map)) => map.get(name),
            (Self::Index(index), Value::List(list)) => list.get(*index),
            _ => None,
        }
    }

    fn get_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        match (self, parent) {
            (Self::Name(name), Value::Map(map)) => map.get_mut(name),
            (Self::Index(index), Value::List(list)) => list.get_mut(*index),
            _ => None,
        }
    }
}

fn invalid_path() -> Error {
    Kind::Validation.error("The document path provided in the update expression is invalid for update")
}

impl Path {
    pub fn is_top_level(&self) -> bool {
        self.steps.is_empty()
    }

    pub fn get<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps.iter().try_fold(item.get(&self.attribute)?, |value, step| step.get(value))
    }

    /// Fails unless the item has the map or the list that the path ends in.
    pub(super) fn check_parent(&self, item: &Item) -> Result<()> {
        let Some((last, steps)) = self.steps.split_last() else { return Ok(()) };
        let top = item.get(&self.attribute);
        match (last, top.and_then(|top| steps.iter().try_fold(top, |value, step| step.get(value)))) {
            (PathSegment::Name(_), Some(Value::Map(_))) | (PathSegment::Index(_), Some(Value::List(_))) => {
                Ok(())
            }
            _ => Err(invalid_path()),
        }
    }

    /// Sets or removes the value. An index past the end of a list appends.
    pub(super) fn set(&self, item: &mut Item, value: Option<Value>) -> Result<()> {
        let Some((last, steps)) = self.steps.split_last() else {
            item.set(&self.attribute, value);
            return Ok(());
        };
        let top = item.get_mut(&self.attribute);
        match (last, top.and_then(|top| steps.iter().try_fold(top, |value, step| step.get_mut(value)))) {
            (PathSegment::Name(name), Some(Value::Map(map))) => map.set(name, value),
            (&PathSegment::Index(index), Some(Value::List(list))) => match value {
                Some(value) if index < list.len() => list[index] = value,
                None if index < list.len() => drop(list.remove(index)),
                value => list.extend(value),
            },
            _ => return Err(invalid_path()),
        }
        Ok(())
    }
}

/// A tree of paths that do not overlap. A leaf selects a whole value.
#[derive(Debug, Default)]
pub struct Projection(BTreeMap<PathSegment, Projection>);

impl Projection {
    pub(super) fn new<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Result<Self> {
        let mut root = Self::default();
        for path in paths {
            let (mut node, mut is_new, name) = (&mut root, true, &path.attribute);
            for step in [PathSegment::Name(name.clone())].iter().chain(&path.steps) {
                require!(is_new || !node.0.is_empty(), "Two document paths overlap with each other: {name}");
                require!(
                    node.0
                        .keys()
                        .take(1)
                        .all(|other| std::mem::discriminant(other) == std::mem::discriminant(step)),
                    "Two document paths conflict with each other: {name}"
                );
                is_new = !node.0.contains_key(step);
                node = node.0.entry(step.clone()).or_default();
            }
            require!(is_new, "Two document paths overlap with each other: {name}");
        }
        Ok(root)
    }

    /// The top-level attributes that it selects from.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(|step| if let PathSegment::Name(name) = step { Some(&**name) } else { None })
    }

    pub fn apply(&self, item: &Item) -> Item {
        let select = |(step, below): (&PathSegment, &Self)| match step {
            PathSegment::Name(name) => Some((name.to_string(), below.select(item.get(name)?)?)),
            PathSegment::Index(_) => None,
        };
        self.0.iter().filter_map(select).collect()
    }

    fn select(&self, value: &Value) -> Option<Value> {
        match value {
            _ if self.0.is_empty() => Some(value.clone()),
            Value::Map(map) => Some(self.apply(map)).filter(|map| !map.is_empty()).map(Value::Map),
            _ => {
                let list =
                    Vec::from_iter(self.0.iter().filter_map(|(step, below)| below.select(step.get(value)?)));
                (!list.is_empty()).then_some(Value::List(list))
            }
        }
    }
}

//! Items and maps in memory.
//!
//! A decoded item can be 30 times as large as its stored form. So a request decodes one stored item at a time,
//! and keeps those that it returns [`Packed`].

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::codec::{decode_item, encode_item};
use super::value::Value;

/// Attributes in the order of their names. A B-tree would take over 600 bytes for the smallest map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item(Vec<(String, Value)>);

impl Item {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Value)> {
        self.0.iter().map(|(name, value)| (name, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|(name, _)| name)
    }

    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.0.iter().map(|(_, value)| value)
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.as_str().cmp(name))
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.position(name).ok().map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.position(name).ok().map(|at| &mut self.0[at].1)
    }

    /// Adds, replaces or removes an attribute.
    pub fn set(&mut self, name: &str, value: Option<Value>) {
        match (self.position(name), value) {
            (Ok(at), Some(value)) => self.0[at].1 = value,
            (Ok(at), None) => drop(self.0.remove(at)),
            (Err(at), Some(value)) => self.0.insert(at, (name.to_owned(), value)),
            (Err(_), None) => {}
        }
    }
}

/// The last value of a repeated name counts.
impl From<Vec<(String, Value)>> for Item {
    fn from(mut attributes: Vec<(String, Value)>) -> Self {
        if !attributes.is_sorted_by(|left, right| left.0 < right.0) {
            attributes.reverse();
            attributes.sort_by(|left, right| left.0.cmp(&right.0));
            attributes.dedup_by(|later, first| later.0 == first.0);
        }
        Self(compact(attributes))
    }
}

/// Frees the spare capacity. `shrink_to_fit` lets the allocator keep it.
pub fn compact<T>(mut elements: Vec<T>) -> Vec<T> {
    if elements.capacity() == elements.len() {
        return elements;
    }
    let mut exact = Vec::with_capacity(elements.len());
    exact.append(&mut elements);
    exact
}

impl FromIterator<(String, Value)> for Item {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(attributes: I) -> Self {
        Vec::from_iter(attributes).into()
    }
}

impl IntoIterator for Item {
    type Item = (String, Value);
    type IntoIter = std::vec::IntoIter<(String, Value)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Attributes;

        impl<'de> Visitor<'de> for Attributes {
            type Value = Item;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect()
            }
        }
        deserializer.deserialize_map(Attributes)
    }
}

/// A valid item, or a projection of one, in its stored form. Its JSON is that of the item.
#[derive(Debug)]
pub struct Packed(Vec<u8>);

impl Packed {
    pub fn new(item: &Item) -> Self {
        Self(encode_item(item))
    }

    /// The memory that it takes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.capacity()
    }
}

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        decode_item(&self.0).map_err(|error| S::Error::custom(error.message))?.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_sorted_and_the_last_of_a_name_counts() {
        let json = r#"{"b":{"S":"1"},"a":{"S":"2"},"b":{"S":"3"},"c":{"M":{"x":{"NULL":true}}}}"#;
        let item: Item = serde_json::from_str(json).unwrap();
        let expected = r#"{"a":{"S":"2"},"b":{"S":"3"},"c":{"M":{"x":{"NULL":true}}}}"#;
        assert_eq!(serde_json::to_string(&Packed::new(&item)).unwrap(), expected);
        assert!(matches!(item.get("c"), Some(Value::Map(map)) if map.0.capacity() == 1));
    }
}

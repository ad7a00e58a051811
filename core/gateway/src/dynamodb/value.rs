//! Attribute values and items, with their JSON form and their sizes.

use std::borrow::Cow;
use std::cmp::Ordering;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize, Serializer};

use super::error::{Result, require};
pub use super::item::Item;
use super::item::compact;
use super::number::Number;

pub const ITEM_BYTES_MAX: usize = 400 << 10;
/// The most levels of a value, and the most steps of a document path.
pub const DEPTH_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 65_535;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Value {
    #[serde(rename = "S")]
    String(String),
    #[serde(rename = "N")]
    Number(Number),
    #[serde(rename = "B")]
    Binary(Binary),
    #[serde(rename = "BOOL")]
    Bool(bool),
    /// A valid one holds `true`.
    #[serde(rename = "NULL")]
    Null(bool),
    #[serde(rename = "L")]
    List(Vec<Value>),
    #[serde(rename = "M")]
    Map(Item),
    #[serde(rename = "SS")]
    Strings(Set<String>),
    #[serde(rename = "NS")]
    Numbers(Set<Number>),
    #[serde(rename = "BS")]
    Binaries(Set<Binary>),
}

/// Bytes. They are Base64 in JSON.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct Binary(pub Vec<u8>);

impl TryFrom<String> for Binary {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self).map_err(|_| "A binary value is not valid Base64")
    }
}

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

/// The members of a set that is not empty, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<T>")]
pub struct Set<T: Ord>(pub Vec<T>);

impl<T: Ord> TryFrom<Vec<T>> for Set<T> {
    type Error = &'static str;

    fn try_from(mut members: Vec<T>) -> Result<Self, Self::Error> {
        members.sort_unstable();
        match members.is_sorted_by(T::lt) {
            _ if members.is_empty() => Err("A set may not be empty"),
            false => Err("Input collection contains duplicates"),
            true => Ok(Self(compact(members))),
        }
    }
}

impl<T: Ord + Clone> Set<T> {
    pub fn contains(&self, member: &T) -> bool {
        self.0.binary_search(member).is_ok()
    }

    pub fn union(&self, other: &Self) -> Self {
        let (mut members, mut others) = (Vec::new(), other.0.iter().peekable());
        for member in &self.0 {
            members.extend(std::iter::from_fn(|| others.next_if(|other| *other < member)).cloned());
            others.next_if_eq(&member);
            members.push(member.clone());
        }
        members.extend(others.cloned());
        Self(members)
    }

    /// `None` if no member is left.
    pub fn without(&self, other: &Self) -> Option<Self> {
        let rest = Vec::from_iter(self.0.iter().filter(|member| !other.contains(member)).cloned());
        (!rest.is_empty()).then_some(Self(rest))
    }
}

impl Value {
    pub const TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

    /// Its index in [`Self::TYPES`]. The stored format uses it.
    pub fn tag(&self) -> u8 {
        match self {
            Self::String(_) => 0,
            Self::Number(_) => 1,
            Self::Binary(_) => 2,
            Self::Bool(_) => 3,
            Self::Null(_) => 4,
            Self::List(_) => 5,
            Self::Map(_) => 6,
            Self::Strings(_) => 7,
            Self::Numbers(_) => 8,
            Self::Binaries(_) => 9,
        }
    }

    pub fn type_name(&self) -> &'static str {
        Self::TYPES[usize::from(self.tag())]
    }

    /// Its size by the rules of AWS.
    pub fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Number(number) => number.size(),
            Self::Binary(bytes) => bytes.0.len(),
            Self::Bool(_) | Self::Null(_) => 1,
            Self::List(list) => 3 + list.len() + list.iter().map(Self::size).sum::<usize>(),
            Self::Map(map) => 3 + map.len() + item_size(map),
            Self::Strings(set) => set.0.iter().map(String::len).sum(),
            Self::Numbers(set) => set.0.iter().map(Number::size).sum(),
            Self::Binaries(set) => set.0.iter().map(|bytes| bytes.0.len()).sum(),
        }
    }

    /// Only strings, numbers and binaries have an order, each among their own type.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::String(left), Self::String(right)) => Some(left.cmp(right)),
            (Self::Number(left), Self::Number(right)) => Some(left.cmp(right)),
            (Self::Binary(left), Self::Binary(right)) => Some(left.cmp(right)),
            _ => None,
        }
    }

    /// Bytes that sort like the value, if its type has an order.
    pub fn sortable(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::String(text) => Some(text.as_bytes().into()),
            Self::Number(number) => Some(number.sortable().into()),
            Self::Binary(bytes) => Some(bytes.0.as_slice().into()),
            _ => None,
        }
    }

    /// Checks what parsing does not. A top-level attribute has depth 1.
    pub fn check(&self, depth: usize) -> Result<()> {
        require!(depth <= DEPTH_MAX, "Nesting Levels have exceeded supported limits: at most {DEPTH_MAX}");
        match self {
            Self::Null(is_null) => {
                require!(*is_null, "Null attribute value types must have the value of true")
            }
            Self::List(list) => list.iter().try_for_each(|value| value.check(depth + 1))?,
            Self::Map(map) => check_attributes(map, depth + 1)?,
            _ => {}
        }
        Ok(())
    }
}

fn check_attributes(attributes: &Item, depth: usize) -> Result<()> {
    attributes.iter().try_for_each(|(name, value)| {
        require!(
            (1..=NAME_BYTES_MAX).contains(&name.len()),
            "An attribute name has 1 to {NAME_BYTES_MAX} bytes"
        );
        value.check(depth)
    })
}

pub fn item_size(item: &Item) -> usize {
    item.iter().map(|(name, value)| name.len() + value.size()).sum()
}

pub fn check_item_size(bytes: usize) -> Result<()> {
    require!(bytes <= ITEM_BYTES_MAX, "Item size has exceeded the maximum allowed size of 400 KB");
    Ok(())
}

/// Checks an item that is about to be stored.
pub fn check_item(item: &Item) -> Result<()> {
    check_item_size(item_size(item))?;
    check_attributes(item, 1)
}

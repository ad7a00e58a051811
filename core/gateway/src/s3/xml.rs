//! Writes XML, and reads it within limits.

use std::fmt::Display;

use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

use super::fault::{Code, Fault, Result};

pub const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
const DEPTH_MAX: usize = 8;
/// Enough for 10,000 parts with all their fields.
const ELEMENTS_MAX: usize = 100_000;

/// An element that is being written.
pub struct Xml {
    name: &'static str,
    out: String,
}

impl Xml {
    pub fn new(name: &'static str) -> Self {
        Self { name, out: format!("<{name}>") }
    }

    pub fn with_attributes(name: &'static str, attributes: &str) -> Self {
        Self { name, out: format!("<{name} {attributes}>") }
    }

    pub fn root(name: &'static str) -> Self {
        Self::with_attributes(name, "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"")
    }

    /// Adds a child that contains text.
    pub fn text(mut self, name: &str, text: impl Display) -> Self {
        self.out.extend(["<", name, ">"]);
        for character in text.to_string().chars() {
            match character {
                '<' => self.out += "&lt;",
                '>' => self.out += "&gt;",
                '&' => self.out += "&amp;",
                '"' => self.out += "&quot;",
                ..' ' | '\u{85}' | '\u{2028}' => self.out += &format!("&#x{:X};", u32::from(character)),
                _ => self.out.push(character),
            }
        }
        self.out.extend(["</", name, ">"]);
        self
    }

    pub fn optional(self, name: &str, text: Option<impl Display>) -> Self {
        text.into_iter().fold(self, |xml, text| xml.text(name, text))
    }

    pub fn children(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.out.extend(children.into_iter().map(Self::finish));
        self
    }

    /// Adds elements that were read. The caller has checked all their names.
    pub fn copies(mut self, elements: &[Element]) -> Self {
        for Element { name, text, children } in elements {
            if children.is_empty() {
                self = self.text(name, text);
            } else {
                self.out.extend(["<", name, ">"]);
                self = self.copies(children);
                self.out.extend(["</", name, ">"]);
            }
        }
        self
    }

    pub fn finish(self) -> String {
        self.out + "</" + self.name + ">"
    }
}

/// An element that was read. Attributes and namespaces are dropped.
#[derive(Debug, Default)]
pub struct Element {
    pub name: String,
    pub text: String,
    pub children: Vec<Element>,
}

pub fn malformed(why: impl Display) -> Fault {
    Code::MalformedXML.with(format!("The XML is not valid: {:.200}", why.to_string()))
}

impl Element {
    pub fn parse(bytes: &[u8], root: &str) -> Result<Self> {
        let mut reader = quick_xml::Reader::from_str(std::str::from_utf8(bytes).map_err(malformed)?);
        reader.config_mut().expand_empty_elements = true;
        let (mut parents, mut current, mut count) = (Vec::new(), Self::default(), 0);
        loop {
            match reader.read_event().map_err(malformed)? {
                Event::Start(_) if parents.len() == DEPTH_MAX || count == ELEMENTS_MAX => {
                    return Err(malformed(format!(
                        "the limits are {DEPTH_MAX} levels and {ELEMENTS_MAX} elements"
                    )));
                }
                Event::Start(tag) => {
                    let name = tag.local_name().as_ref().to_owned();
                    parents.push(std::mem::replace(&mut current, Self { name, ..Self::default() }));
                    count += 1;
                }
                Event::End(_) => {
                    let parent = parents.pop().ok_or_else(|| malformed("an end tag has no start"))?;
                    let child = std::mem::replace(&mut current, parent);
                    current.children.push(child);
                }
                Event::Text(text) => current.text += &text.xml10_content(),
                Event::CData(text) => current.text += &text.xml10_content(),
                Event::GeneralRef(name) => match name.resolve_char_ref().map_err(malformed)? {
                    Some(character) => current.text.push(character),
                    None => {
                        let text = resolve_xml_entity(&name);
                        current.text += text.ok_or_else(|| malformed("it has an unknown entity"))?;
                    }
                },
                Event::Decl(_) | Event::Comment(_) => {}
                Event::Eof => break,
                _ => return Err(malformed("document types and processing instructions are not allowed")),
            }
        }
        let is_whole = parents.is_empty() && current.children.len() == 1 && current.text.trim().is_empty();
        let found = current.children.pop().filter(|found| is_whole && found.name == root);
        found.ok_or_else(|| malformed(format!("expected one complete {root} element")))
    }

    /// Refuses all children with other names.
    pub fn only(&self, names: &[&str]) -> Result<&Self> {
        match self.children.iter().find(|child| !names.contains(&&*child.name)) {
            Some(child) => Err(Fault::unsupported(&format!("The element {:.100}", child.name))),
            None => Ok(self),
        }
    }

    /// The same, and it refuses text between the children.
    pub fn fields(&self, names: &[&str]) -> Result<&Self> {
        if self.text.trim().is_empty() {
            self.only(names)
        } else {
            Err(malformed(format!("{} must contain only elements", self.name)))
        }
    }

    /// A child that may occur once.
    pub fn child(&self, name: &str) -> Result<Option<&Self>> {
        let mut found = self.children.iter().filter(|child| child.name == name);
        let first = found.next();
        found.next().map_or(Ok(first), |_| Err(malformed(format!("{name} must occur once"))))
    }

    /// The texts of the children with one name.
    pub fn texts<'a>(&'a self, name: &'a str) -> Result<Vec<&'a str>> {
        self.all(name).map(|child| child.only(&[]).map(|child| &*child.text)).collect()
    }

    pub fn all(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The text of a child that may occur once.
    pub fn optional(&self, name: &str) -> Result<Option<&str>> {
        match Vec::from_iter(self.all(name).take(2))[..] {
            [] => Ok(None),
            [child] if child.children.is_empty() => Ok(Some(&child.text)),
            _ => Err(malformed(format!("{name} must occur once and contain only text"))),
        }
    }

    pub fn required(&self, name: &str) -> Result<&str> {
        self.optional(name)?.ok_or_else(|| malformed(format!("{name} is missing")))
    }
}

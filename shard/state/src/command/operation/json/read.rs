//! The commands that read a document. A JSONPath gets a reply for each match, and a legacy path for the first.

use std::collections::BTreeSet;

use super::text::{Document, Node, Number, Type, descend, equals, string_end, unescape, wide_integer};
use super::{
    Fact, Format, JsonArrIndex, JsonDescribe, JsonGet, JsonMGet, NO_KEY, NO_PATH, Path, Reach, Run, Stored,
    follows_redis, no_match, no_match_of, put_string,
};
use crate::ReplyError;
use crate::command::operation::sorted_set::ScoreText;
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;

/// Appends the first match of a path, or an array of all. Returns false if one value was wanted, and there is none.
fn put_matches(
    tx: &mut Tx,
    document: Document<'_>,
    path: Path<'_>,
    is_single: bool,
    out: &mut Vec<u8>,
) -> Done<bool> {
    let nodes = path.select(document)?;
    if is_single {
        let value = nodes.first().map_or(&b""[..], |node| document.value(*node));
        tx.reserve(value.len())?;
        out.extend_from_slice(value);
        return tx.check_value(out.len()).map(|()| !nodes.is_empty());
    }
    out.push(b'[');
    for node in nodes {
        tx.reserve(node.end() - node.start())?;
        out.extend_from_slice(document.value(node));
        out.push(b',');
        tx.check_value(out.len())?;
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b']');
    Ok(true)
}

impl JsonGet<'_> {
    /// Adds the white space that the options ask for.
    async fn format(&self, tx: &mut Tx, text: Vec<u8>) -> Done<Vec<u8>> {
        if [self.indent, self.newline, self.space].iter().all(|option| option.is_empty()) {
            return Ok(text);
        }
        let (mut out, mut at, mut depth) = (Vec::new(), 0, 0_usize);
        while let Some(&byte) = text.get(at) {
            let (mut end, before) = (at + 1, out.len());
            let break_line = |out: &mut Vec<u8>, depth: usize| {
                tx.check_value(out.len() + self.newline.len() + depth * self.indent.len())?;
                out.extend_from_slice(self.newline);
                out.append(&mut self.indent.repeat(depth));
                Done::Ok(())
            };
            let is_empty = matches!(text[at..], [b'[' | b'{', b']' | b'}', ..]);
            match byte {
                _ if is_empty => end += 1,
                b'"' => end = string_end(&text, at),
                b']' | b'}' => {
                    depth = depth.saturating_sub(1);
                    break_line(&mut out, depth)?;
                }
                _ => {}
            }
            out.extend_from_slice(&text[at..end]);
            match byte {
                b'[' | b'{' | b',' if !is_empty => {
                    depth += usize::from(byte != b',');
                    break_line(&mut out, depth)?;
                }
                b':' => out.extend_from_slice(self.space),
                _ => {}
            }
            tx.check_value(out.len())?;
            tx.reserve(out.len() - before)?;
            if out.len() >> 12 > before >> 12 {
                tx.pace().await?;
            }
            at = end;
        }
        Ok(out)
    }

    async fn reply_text(&self, tx: &mut Tx, stored: &Stored, paths: &[Path<'_>]) -> Done {
        let (is_single, is_object) = (paths.iter().all(|path| path.is_legacy), paths.len() > 1);
        let (mut text, mut seen) = (Vec::new(), BTreeSet::new());
        for &path in paths {
            if is_object && !seen.insert(path.text) {
                continue;
            }
            if is_object {
                text.push(if text.is_empty() { b'{' } else { b',' });
                put_string(&String::from_utf8_lossy(path.text), &mut text);
                text.push(b':');
            }
            if !put_matches(tx, stored.document(), path, is_single, &mut text)? {
                return Err(no_match(stored.document(), path));
            }
        }
        text.extend(is_object.then_some(b'}'));
        stored.close(tx).await?;
        let text = self.format(tx, text).await?;
        tx.reply(Part::Bulk(&text))
    }

    async fn reply_expanded(&self, tx: &mut Tx, stored: &Stored, paths: &[Path<'_>], format: Format) -> Done {
        let document = stored.document();
        tx.reply(Part::array(paths.len()))?;
        for path in paths {
            let nodes = path.select(document)?;
            tx.reply(Part::array(nodes.len()))?;
            for node in nodes {
                let is_text = matches!(document.type_of(node), Type::String | Type::Array | Type::Object);
                if format == Format::ExpandOnce && is_text {
                    document.charge(node.end() - node.start())?;
                    let text = self.format(tx, document.value(node).to_vec()).await?;
                    tx.reply(Part::Bulk(&text))?;
                } else {
                    reply_nested(tx, document, node, false, 0)?;
                }
            }
        }
        stored.close(tx).await
    }
}

impl Run for JsonGet<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let format = self.paths.iter().next().and_then(Format::of).filter(|_| follows_redis(tx));
        let paths = Vec::from_iter(self.paths.iter().skip(format.is_some().into()));
        if format.is_some() {
            tx.reply(Part::Array(1))?;
        }
        let Some(stored) = Stored::open(tx, self.key, &paths, Reach::Value).await? else {
            return tx.reply(Part::Nil);
        };
        match format {
            None | Some(Format::String) => self.reply_text(tx, &stored, &paths).await,
            Some(format) => self.reply_expanded(tx, &stored, &paths, format).await,
        }
    }
}

impl Run for JsonMGet<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        tx.reply(Part::Array(self.keys.count()))?;
        for key in self.keys.iter() {
            let stored = match Stored::open(tx, key, &[self.path], Reach::Value).await {
                Err(Stop::Error(ReplyError::WrongType)) => None,
                stored => stored?,
            };
            let (mut text, mut is_found) = (Vec::new(), false);
            if let Some(stored) = stored {
                is_found = put_matches(tx, stored.document(), self.path, self.path.is_legacy, &mut text)?;
                stored.close(tx).await?;
            }
            tx.reply(is_found.then_some(&text[..]))?;
        }
        Ok(())
    }
}

/// The error of a legacy path whose first match has another type.
fn wrong_type(document: Document<'_>, node: Node, wanted: Type) -> Stop {
    let text = format!("WRONGTYPE wrong type of path value - expected {}", wanted.name());
    match document.follows_redis {
        true => Stop::failure(text),
        false => Stop::failure(format!("{text} but found {}", type_name(document, node))),
    }
}

/// Replies for the matches of a path. `tell` gets only values of the type `wanted`, if that is given.
fn reply_each(
    tx: &mut Tx,
    document: Document<'_>,
    (path, nodes): (Path<'_>, &[Node]),
    wanted: Option<Type>,
    tell: &dyn Fn(&mut Tx, Node) -> Done,
) -> Done {
    if !path.is_legacy {
        tx.reply(Part::array(nodes.len()))?;
    } else if nodes.is_empty() {
        return Err(no_match(document, path));
    }
    for &node in &nodes[..if path.is_legacy { 1 } else { nodes.len() }] {
        match wanted.filter(|wanted| *wanted != document.type_of(node)) {
            None => tell(tx, node)?,
            Some(_) if !path.is_legacy => tx.reply(Part::Nil)?,
            Some(wanted) => return Err(wrong_type(document, node, wanted)),
        }
    }
    Ok(())
}

fn type_name(document: Document<'_>, node: Node) -> &'static str {
    let value = document.value(node);
    match Type::of(value) {
        Type::Number if matches!(Number::parse(value), Number::Integer(_)) => "integer",
        Type::Number if document.follows_redis && wide_integer(value).is_some() => "integer",
        other => other.name(),
    }
}

/// Replies with a value as nested parts. A boolean is a status word. In the form of JSON.RESP, which
/// `has_brackets`, an array or object is an array that begins with its bracket.
fn reply_nested(tx: &mut Tx, document: Document<'_>, node: Node, has_brackets: bool, depth: usize) -> Done {
    let value = document.value(node);
    let kind = Type::of(value);
    document.charge(value.len())?;
    match (kind, value) {
        (Type::Null, _) => tx.reply(Part::Nil),
        (Type::Boolean, _) => tx.reply(Part::Simple(value)),
        (Type::String, _) => tx.reply(Part::Bulk(&unescape(value))),
        (Type::Number, _) => match Number::parse(value) {
            Number::Integer(number) => tx.reply(number),
            Number::Float(number) if document.follows_redis => {
                tx.reply(Part::Double(ScoreText::shortest(number).bytes()))
            }
            Number::Float(_) => tx.reply(Part::Double(value)),
        },
        (Type::Array | Type::Object, _) => {
            let children = document.all_children(node)?;
            if has_brackets {
                tx.reply(Part::array(1 + (children.len() << usize::from(kind == Type::Object))))?;
                tx.reply(Part::Simple(&value[..1]))?;
            } else {
                let header = if kind == Type::Object { Part::Map } else { Part::Array };
                tx.reply(header(children.len() as u32))?;
            }
            children.into_iter().try_for_each(|child| {
                if kind == Type::Object {
                    tx.reply(Part::Bulk(&unescape(document.name(child))))?;
                }
                reply_nested(tx, document, child, has_brackets, descend(depth)?)
            })
        }
    }
}

impl Fact {
    const fn wanted(self) -> Option<Type> {
        match self {
            Self::StringLength => Some(Type::String),
            Self::ArrayLength => Some(Type::Array),
            Self::ObjectLength | Self::Keys => Some(Type::Object),
            Self::Type | Self::Resp | Self::Memory => None,
        }
    }

    fn tell(self, tx: &mut Tx, document: Document<'_>, node: Node) -> Done {
        let value = document.value(node);
        match self {
            Self::Type => tx.reply(Part::Bulk(type_name(document, node).as_bytes())),
            Self::StringLength => document.charge(value.len()).and_then(|()| tx.reply(unescape(value).len())),
            Self::ArrayLength | Self::ObjectLength => tx.reply(document.len(node)?),
            Self::Keys => {
                let members = document.all_children(node)?;
                tx.reply(Part::array(members.len()))?;
                members
                    .into_iter()
                    .try_for_each(|member| tx.reply(Part::Bulk(&unescape(document.name(member)))))
            }
            Self::Resp => reply_nested(tx, document, node, true, 0),
            Self::Memory => tx.reply(value.len()),
        }
    }
}

impl Run for JsonDescribe<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let Self { key, path, fact } = self;
        let reach = if matches!(fact, Fact::Keys | Fact::Resp | Fact::Memory) {
            Reach::Value
        } else {
            Reach::Surface
        };
        let Some(stored) = Stored::open(tx, key, &[path], reach).await? else {
            return match fact {
                Fact::Memory => tx.reply(if path.is_legacy { Part::Int(0) } else { Part::Array(0) }),
                _ if path.is_legacy || fact.wanted().is_none() => tx.reply(Part::Nil),
                Fact::ObjectLength if follows_redis(tx) => Err(no_match_of(Type::Object)),
                _ => Err(Stop::failure(NO_KEY)),
            };
        };
        let document = stored.document();
        let nodes = path.select(document)?;
        if let (Fact::ArrayLength | Fact::Keys, Some(wanted), Some(&first)) =
            (fact, fact.wanted(), nodes.first())
            && path.is_legacy
            && document.follows_redis
            && document.type_of(first) != wanted
        {
            return Err(no_match_of(wanted));
        }
        if path.is_legacy && nodes.is_empty() && matches!(fact, Fact::Type | Fact::ObjectLength | Fact::Keys)
        {
            tx.reply(Part::Nil)?;
        } else {
            reply_each(tx, document, (path, &nodes), fact.wanted(), &|tx, node| {
                fact.tell(tx, document, node)
            })?;
        }
        stored.close(tx).await
    }
}

impl Run for JsonArrIndex<'_> {
    async fn run(self, tx: &mut Tx) -> Done {
        let missing = if follows_redis(tx) { NO_PATH } else { NO_KEY };
        let stored = Stored::open(tx, self.key, &[self.path], Reach::Value)
            .await?
            .ok_or_else(|| Stop::failure(missing))?;
        let document = stored.document();
        let search = |tx: &mut Tx, node| {
            let elements = document.all_children(node)?;
            let len = elements.len() as i64;
            let absolute = |index: i64| if index < 0 { index + len } else { index }.clamp(0, len);
            // In RedisJSON, a start after the end means the last element.
            let start = if document.follows_redis { self.start.min(len - 1) } else { self.start };
            for index in absolute(start)..if self.stop == 0 { len } else { absolute(self.stop) } {
                if equals((document, elements[index as usize]), document.beside(self.value), true, 0)? {
                    return tx.reply(index);
                }
            }
            tx.reply(Part::Int(-1))
        };
        reply_each(tx, document, (self.path, &self.path.select(document)?), Some(Type::Array), &search)?;
        stored.close(tx).await
    }
}

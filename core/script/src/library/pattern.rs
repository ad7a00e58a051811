//! Lua's patterns. Lua's own matcher can take exponential time without a pause, and can overflow the stack.

use crate::engine::{Done, Error, Halt, Lua};

const CAPTURES_MAX: usize = 32;
/// The deepest nesting of choices. Each repetition, optional item and capture is one.
const DEPTH_MAX: usize = 1000;

#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    /// `()`.
    Position(usize),
}

/// The value of a capture.
pub enum Captured<'a> {
    Text(&'a [u8]),
    /// Counted from 1.
    Position(usize),
}

/// Matches one pattern against one subject.
pub struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    /// The last match.
    span: (usize, usize),
}

impl<'a> Matcher<'a> {
    pub const fn new(subject: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { subject, pattern, captures: Vec::new(), span: (0, 0) }
    }

    /// The end of the match that begins at `start`.
    pub fn match_at(&mut self, lua: &Lua<'_>, start: usize) -> Done<Option<usize>> {
        self.captures.clear();
        let end = self.advance(lua, start, self.pattern, 0)?;
        self.span = (start, end.unwrap_or(start));
        Ok(end)
    }

    pub const fn capture_count(&self) -> usize {
        self.captures.len()
    }

    /// A capture of the last match. A pattern without captures captures the whole match.
    pub fn capture(&self, index: usize) -> Done<Captured<'a>> {
        match self.captures.get(index) {
            None if index == 0 => Ok(Captured::Text(self.matched())),
            None => Err(Error::message("invalid capture index")),
            Some(Capture::Open(_)) => Err(Error::message("unfinished capture")),
            Some(&Capture::Closed(start, end)) => Ok(Captured::Text(&self.subject[start..end])),
            Some(Capture::Position(at)) => Ok(Captured::Position(at + 1)),
        }
    }

    pub fn matched(&self) -> &'a [u8] {
        &self.subject[self.span.0..self.span.1]
    }

    /// Matches `rest`, the remainder of the pattern, from `at` on.
    fn advance(
        &mut self,
        lua: &Lua<'_>,
        mut at: usize,
        mut rest: &'a [u8],
        depth: usize,
    ) -> Done<Option<usize>> {
        if depth > DEPTH_MAX {
            lua.halt(Halt::Depth)?;
        }
        loop {
            lua.charge(1)?;
            let next = match rest {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', tail @ ..] => return self.open(lua, Capture::Position(at), at, tail, depth),
                [b'(', tail @ ..] => return self.open(lua, Capture::Open(at), at, tail, depth),
                [b')', tail @ ..] => return self.close(lua, at, tail, depth),
                [b'%', b'b', open, close, tail @ ..] => {
                    self.balanced(lua, at, *open, *close)?.map(|at| (at, tail))
                }
                [b'%', b'b', ..] => return Err(Error::message("unbalanced pattern")),
                [b'%', b'f', tail @ ..] => self.frontier(lua, at, tail)?.map(|tail| (at, tail)),
                [b'%', digit @ b'0'..=b'9', tail @ ..] => {
                    self.repeated(lua, at, *digit)?.map(|at| (at, tail))
                }
                _ => match split_item(rest)? {
                    (item, [b'*', tail @ ..]) => return self.longest(lua, at, item, 0, tail, depth),
                    (item, [b'+', tail @ ..]) => return self.longest(lua, at, item, 1, tail, depth),
                    (item, [b'-', tail @ ..]) => return self.shortest(lua, at, item, tail, depth),
                    (item, [b'?', tail @ ..]) => {
                        if self.accepts(lua, item, at)?
                            && let Some(end) = self.advance(lua, at + 1, tail, depth + 1)?
                        {
                            return Ok(Some(end));
                        }
                        Some((at, tail))
                    }
                    (item, tail) => self.accepts(lua, item, at)?.then_some((at + 1, tail)),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (at, rest) = next;
        }
    }

    #[inline]
    fn accepts(&self, lua: &Lua<'_>, item: &[u8], at: usize) -> Done<bool> {
        lua.charge(1 + item.len() / 4)?;
        Ok(self.subject.get(at).is_some_and(|&byte| is_in_item(item, byte)))
    }

    fn longest(
        &mut self,
        lua: &Lua<'_>,
        at: usize,
        item: &[u8],
        count_min: usize,
        rest: &'a [u8],
        depth: usize,
    ) -> Done<Option<usize>> {
        let mut last = if item == b"." { self.subject.len() } else { at };
        while self.accepts(lua, item, last)? {
            last += 1;
        }
        for at in (at + count_min..=last).rev() {
            if let Some(end) = self.advance(lua, at, rest, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        lua: &Lua<'_>,
        mut at: usize,
        item: &[u8],
        rest: &'a [u8],
        depth: usize,
    ) -> Done<Option<usize>> {
        loop {
            let end = self.advance(lua, at, rest, depth + 1)?;
            if end.is_some() || !self.accepts(lua, item, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(
        &mut self,
        lua: &Lua<'_>,
        capture: Capture,
        at: usize,
        rest: &'a [u8],
        depth: usize,
    ) -> Done<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::message("too many captures"));
        }
        self.captures.push(capture);
        let end = self.advance(lua, at, rest, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, lua: &Lua<'_>, at: usize, rest: &'a [u8], depth: usize) -> Done<Option<usize>> {
        let open = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = open.ok_or_else(|| Error::message("invalid pattern capture"))?;
        self.captures[index] = Capture::Closed(start, at);
        let end = self.advance(lua, at, rest, depth + 1)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    /// `%b`.
    fn balanced(&self, lua: &Lua<'_>, at: usize, open: u8, close: u8) -> Done<Option<usize>> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1;
        for (at, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            lua.charge(1)?;
            unclosed += if byte == close { -1 } else { i32::from(byte == open) };
            if unclosed == 0 {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// `%f`. Returns the pattern after the set.
    fn frontier(&self, lua: &Lua<'_>, at: usize, rest: &'a [u8]) -> Done<Option<&'a [u8]>> {
        if rest.first() != Some(&b'[') {
            return Err(Error::message("missing '[' after '%f' in pattern"));
        }
        let (set, rest) = split_item(rest)?;
        lua.charge(set.len())?;
        let is_in_set = |at: usize| is_in_item(set, self.subject.get(at).copied().unwrap_or(0));
        Ok((!is_in_set(at.wrapping_sub(1)) && is_in_set(at)).then_some(rest))
    }

    /// `%1` to `%9`.
    fn repeated(&self, lua: &Lua<'_>, at: usize, digit: u8) -> Done<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            None | Some(Capture::Open(_)) => Err(Error::message("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Closed(start, end)) => {
                lua.charge_bytes(end - start)?;
                Ok(self.subject[at..].starts_with(&self.subject[start..end]).then_some(at + end - start))
            }
        }
    }
}

/// Splits a pattern after its first item, which matches one byte.
#[inline]
fn split_item(pattern: &[u8]) -> Done<(&[u8], &[u8])> {
    let len = match pattern {
        [b'%'] => return Err(Error::message("malformed pattern (ends with '%')")),
        [b'%', ..] => 2,
        [b'[', tail @ ..] => {
            // The first member may be a bracket.
            let mut at = if tail.first() == Some(&b'^') { 2 } else { 1 };
            loop {
                at += if pattern.get(at) == Some(&b'%') { 2 } else { 1 };
                match pattern.get(at) {
                    None => return Err(Error::message("malformed pattern (missing ']')")),
                    Some(b']') => break at + 1,
                    Some(_) => {}
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(len))
}

#[inline]
fn is_in_item(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => is_in_class(*class, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        _ => item == [byte],
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let is_member;
        (is_member, members) = match members {
            [] => return false,
            [b'%', class, tail @ ..] => (is_in_class(*class, byte), tail),
            [low, b'-', high, tail @ ..] => ((*low..=*high).contains(&byte), tail),
            [member, tail @ ..] => (*member == byte, tail),
        };
        if is_member {
            return true;
        }
    }
}

fn is_in_class(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}

//! Text files as editors save them, and excerpts of user text for error messages.

use std::path::Path;

/// An error message repeats at most this many characters of a value.
const EXCERPT_CHARS_MAX: usize = 100;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Why the content of a file is not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// It has a byte order mark of UTF-16, but the rest is not UTF-16.
    #[error("it starts as UTF-16 but is not valid UTF-16: save it as UTF-8")]
    Utf16,
    /// It starts with NUL bytes.
    #[error("it is binary, UTF-32, or UTF-16 without a byte order mark: save it as UTF-8 text")]
    Binary,
    /// The line with this number is in another encoding.
    #[error("line {0} is not valid UTF-8: save the file as UTF-8 text")]
    Utf8(usize),
}

/// Removes byte order marks, converts UTF-16 to UTF-8, and ends every line with a line feed alone.
/// All other bytes are kept, because the key patterns of an ACL file need not be UTF-8.
pub fn normalize(bytes: &[u8]) -> Result<Vec<u8>, EncodingError> {
    let decoded = match bytes {
        [0xff, 0xfe, 0, 0, ..] => return Err(EncodingError::Binary),
        [0xff, 0xfe, rest @ ..] => Some(from_utf16(rest, u16::from_le_bytes)?),
        [0xfe, 0xff, rest @ ..] => Some(from_utf16(rest, u16::from_be_bytes)?),
        [0, ..] | [_, 0, ..] => return Err(EncodingError::Binary),
        _ => None,
    };
    let bytes = decoded.as_ref().map_or(bytes, String::as_bytes);
    let separator = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    let mut text = Vec::with_capacity(bytes.len() + 1);
    for mut line in bytes.split(|&byte| byte == separator) {
        // Concatenated files have a mark at the start of each part.
        while let Some(rest) = line.strip_prefix(UTF8_BOM) {
            line = rest;
        }
        while let Some(rest) = line.strip_suffix(b"\r") {
            line = rest;
        }
        text.extend_from_slice(line);
        text.push(b'\n');
    }
    text.pop();
    Ok(text)
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, []) = bytes.as_chunks() else { return Err(EncodingError::Utf16) };
    let chars = char::decode_utf16(pairs.iter().copied().map(unit));
    chars.collect::<Result<_, _>>().map_err(|_| EncodingError::Utf16)
}

/// Checks that normalized text is UTF-8.
pub fn into_string(bytes: Vec<u8>) -> Result<String, EncodingError> {
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        EncodingError::Utf8(memchr::memchr_iter(b'\n', valid).count() + 1)
    })
}

/// `text` if it is short. Otherwise its start and its length.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], text.len()),
        None => text.to_owned(),
    }
}

/// Like [`excerpt`], but keeps every path that is short enough to exist.
pub fn excerpt_of_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.len() < libc::PATH_MAX as usize { text.into_owned() } else { excerpt(&text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
        normalize(bytes).and_then(into_string)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn marks_encodings_and_line_endings_give_the_clean_text() {
        for saved in [
            "é = 1\nb\n".into(),
            "\u{feff}é = 1\nb\n".into(),
            "\u{feff}\u{feff}é = 1\r\n\u{feff}b\r\n".into(),
            "é = 1\r\r\nb\n".into(),
            "é = 1\rb\r".into(),
            utf16("\u{feff}é = 1\r\nb\r\n", u16::to_le_bytes),
            utf16("\u{feff}é = 1\nb\n", u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok("é = 1\nb\n"), "{}", saved.escape_ascii());
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(normalize(b"user a ~\xff\r\n").as_deref(), Ok(&b"user a ~\xff\n"[..]));
    }

    #[test]
    fn other_encodings_are_named() {
        assert_eq!(decode(&utf16("port", u16::to_le_bytes)), Err(EncodingError::Binary));
        assert_eq!(decode(&utf16("port", u16::to_be_bytes)), Err(EncodingError::Binary));
        assert_eq!(decode(b"\xff\xfe\0\0p\0\0\0"), Err(EncodingError::Binary));
        assert_eq!(decode(b"\xff\xfep\0\n"), Err(EncodingError::Utf16));
        assert_eq!(decode(b"a\r\n# caf\xe9\r\n"), Err(EncodingError::Utf8(2)));
    }

    #[test]
    fn long_values_are_shortened() {
        assert_eq!(excerpt("short"), "short");
        assert_eq!(excerpt(&"é".repeat(5000)), "é".repeat(100) + "... (10000 bytes)");
    }
}

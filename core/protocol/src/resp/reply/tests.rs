use super::Token::*;
use super::{DEPTH_MAX, ErrorKind, Framer, LINE_BYTES_MAX, Protocol, Token};

const RESP2: &[(&[u8], &[Token<'_>])] = &[
    (b"+OK\r\n", &[Simple(b"OK")]),
    (b"-ERR \r*1\r\n", &[Error(b"ERR \r*1")]),
    (b":-9223372036854775808\r\n", &[Integer(i64::MIN)]),
    (b":+07\r\n", &[Integer(7)]),
    (b"$7\r\n\r\n*9\r\n$\r\n", &[Bulk(b"\r\n*9\r\n$")]),
    (b"*-1\r\n", &[NullArray]),
    (b"*3\r\n$-1\r\n*0\r\n*1\r\n$0\r\n\r\n", &[Array(3), NullBulk, Array(0), Array(1), Bulk(b"")]),
];
const RESP3: &[(&[u8], &[Token<'_>])] = &[
    (b"*1\r\n_\r\n", &[Array(1), Null]),
    (b"=5\r\ntxt:a\r\n", &[Verbatim(b"txt:a")]),
    (b"!3\r\nERR\r\n", &[Error(b"ERR")]),
    (b"%1\r\n#t\r\n#f\r\n", &[Map(1), Boolean(true), Boolean(false)]),
    (b">2\r\n~1\r\n,1.5\r\n(12\r\n", &[Push(2), Set(1), Double(b"1.5"), BigNumber(b"12")]),
];

/// The offsets at which replies end, if the stream arrives in chunks of `size` bytes.
fn ends(protocol: Protocol, stream: &[u8], size: usize) -> Result<Vec<usize>, ErrorKind> {
    let (mut framer, mut ends, mut received) = (Framer::new(protocol), Vec::new(), 0);
    for mut chunk in stream.chunks(size) {
        received += chunk.len();
        while let Some(len) = framer.advance(chunk).map_err(|error| error.kind())? {
            chunk = &chunk[len..];
            ends.push(received - chunk.len());
        }
    }
    Ok(ends)
}

#[test]
fn replies_split_into_tokens() {
    for &(reply, expected) in RESP2.iter().chain(RESP3) {
        for len in 0..=reply.len() {
            let mut input = &reply[..len];
            let tokens: Vec<_> = std::iter::from_fn(|| Token::take(&mut input)).collect();
            assert!(expected.starts_with(&tokens), "{tokens:?}");
            assert_eq!(tokens == expected, len == reply.len(), "{tokens:?} in {len} bytes");
        }
    }
}

#[test]
fn replies_end_at_their_last_byte_however_they_are_cut() {
    let (mut stream, mut expected) = (Vec::new(), Vec::new());
    for (protocol, replies) in [(Protocol::Resp2, RESP2), (Protocol::Resp3, RESP3)] {
        for (reply, _) in replies {
            stream.extend_from_slice(reply);
            expected.push(stream.len());
        }
        for size in 1..=stream.len() {
            assert_eq!(ends(protocol, &stream, size).as_ref(), Ok(&expected), "chunks of {size}");
        }
    }
}

#[test]
fn invalid_replies_are_refused() {
    for line in ["", "HTTP/1.1 400", ":", ":1x", ":9223372036854775808", "$?", "=-1", "%-1", "|1"] {
        let reply = format!("{line}\r\n");
        assert_eq!(ends(Protocol::Resp3, reply.as_bytes(), 1), Err(ErrorKind::InvalidData), "{line}");
    }
    for (reply, _) in RESP3 {
        assert_eq!(ends(Protocol::Resp2, reply, 1), Err(ErrorKind::InvalidData));
    }
    let tls_alert = b"\x15\x03\x03\x00\x02\x02\x0a";
    assert_eq!(ends(Protocol::Resp2, tls_alert, 1), Err(ErrorKind::UnexpectedEof));
}

#[test]
fn bounds_are_exact() {
    for excess in [0, 1] {
        let streams = [
            "*1\r\n".repeat(DEPTH_MAX + excess),
            format!("%{}\r\n", u32::MAX as usize + excess),
            format!("${}\r\n", (512 << 20) + excess),
            "+".repeat(LINE_BYTES_MAX + excess),
        ];
        let expected = if excess == 0 { Ok(Vec::new()) } else { Err(ErrorKind::InvalidData) };
        for stream in streams {
            // Rescanning the long line for each chunk would take hours.
            assert_eq!(ends(Protocol::Resp3, stream.as_bytes(), 256), expected, "{stream:.20}");
        }
        let mut framer = Framer::with_bulk_limit(Protocol::Resp2, 3 - excess);
        assert_eq!(framer.advance(b"$3\r\n").is_ok(), excess == 0);
    }
}

#[test]
fn framer_and_tokens_agree_after_any_byte_changes() {
    let mut accepted = 0;
    for (reply, _) in RESP2.iter().chain(RESP3) {
        for (at, byte) in (0..reply.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut changed = reply.to_vec();
            changed[at] = byte;
            let Ok(Some(len)) = Framer::new(Protocol::Resp3).advance(&changed) else { continue };
            let (mut input, mut left) = (&changed[..len], 1);
            while left > 0 {
                left = left - 1 + Token::take(&mut input).expect("the reply is complete").elements();
            }
            assert!(input.is_empty(), "{}", changed.escape_ascii());
            accepted += 1;
        }
    }
    assert!(accepted > 5_000, "{accepted}");
}

//! The line that MONITOR shows of a command, in the form of the oracle.
//!
//! Its arguments have [`ARGUMENT_BYTES_MAX`] bytes each and [`LINE_BYTES_MAX`] together; of longer ones the count of what is
//! missing is shown. Secrets are not there, and commands of administration are not shown at all.

use std::fmt::Display;
use std::io::Write as _;

use pinion_command::CommandId;
use pinion_metrics::slow::sketch;
use pinion_protocol::resp::Request;

/// Bytes of an argument that are shown.
const ARGUMENT_BYTES_MAX: usize = 4 << 10;
/// No argument is begun in a line that has so many bytes.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Appends the line of a command that `peer` has sent in `database`.
pub(crate) fn write_command(
    database: u8,
    command: CommandId,
    request: &Request<'_>,
    peer: &dyn Display,
    wall_ms: u64,
    out: &mut Vec<u8>,
) {
    let begun = out.len();
    write!(out, "+{}.{:03}000 [{database} {peer}]", wall_ms / 1_000, wall_ms % 1_000)
        .expect("memory takes it");
    for (index, argument) in request.args(0).enumerate() {
        out.extend_from_slice(b" \"");
        if out.len() - begun > LINE_BYTES_MAX {
            write!(out, "... ({} more arguments)\"", request.len() - index).expect("memory takes it");
            break;
        }
        let argument = sketch::shown(command, request, index, argument);
        let kept = argument.len().min(ARGUMENT_BYTES_MAX);
        argument[..kept].iter().for_each(|&byte| write_byte(byte, out));
        if kept < argument.len() {
            write!(out, "... ({} more bytes)", argument.len() - kept).expect("memory takes it");
        }
        out.push(b'"');
    }
    out.extend_from_slice(b"\r\n");
}

/// A byte as it stands between quotes.
fn write_byte(byte: u8, out: &mut Vec<u8>) {
    let escaped = match byte {
        b'"' | b'\\' => byte,
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        0x07 => b'a',
        0x08 => b'b',
        b' '..=b'~' => return out.push(byte),
        _ => return write!(out, "\\x{byte:02x}").expect("memory takes it"),
    };
    out.extend_from_slice(&[b'\\', escaped]);
}

#[cfg(test)]
mod tests {
    use pinion_command::lookup;
    use pinion_protocol::resp::{Arguments, Limits, Next, Parser};

    use super::*;

    fn line(arguments: &[&[u8]]) -> String {
        let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
        let mut room = Arguments::new();
        let Next::Request { request, .. } = Parser::new().next(&bytes, &mut room, &Limits::default()) else {
            panic!("it is a request")
        };
        let (command, mut out) = (lookup(request.name()).expect("it is in the table"), Vec::new());
        write_command(0, command, &request, &"127.0.0.1:7", 1_797_487_928_034, &mut out);
        String::from_utf8(out).expect("everything else is escaped")
    }

    #[test]
    fn a_command_is_shown_as_by_the_oracle() {
        let shown = line(&[b"SET", b"\0\n\"\\ ", b"\xff\x07\x08\t\r~\x7f"]);
        let expected = r#"+1797487928.034000 [0 127.0.0.1:7] "SET" "\x00\n\"\\ " "\xff\a\b\t\r~\x7f""#;
        assert_eq!(shown, format!("{expected}\r\n"));
        assert!(line(&[b"AUTH", b"joe", b"pw"]).ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\"\r\n"));
    }

    #[test]
    fn a_line_is_bounded() {
        let long = vec![b'v'; 1 << 20];
        assert!(line(&[b"SET", b"k", &long]).ends_with("v... (1044480 more bytes)\"\r\n"));
        let mut many: Vec<&[u8]> = vec![&long[..5_000]; 60];
        many[0] = b"MGET";
        let shown = line(&many);
        assert!(shown.len() < 80 << 10 && shown.ends_with(" more arguments)\"\r\n"), "{}", shown.len());
    }
}

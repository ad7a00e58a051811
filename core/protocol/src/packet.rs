//! The framing of a connection between two nodes, which is a sequence of packets.
//!
//! | bytes | what |
//! |---|---|
//! | 0 to 3 | length of the body, little endian |
//! | 4 to 7 | crc32c of the kind and the body, little endian |
//! | 8 | kind |
//! | from 9 on | the body |
//!
//! | kind | body |
//! |---|---|
//! | 1 hello | the [handshake](super::handshake) of the dialing node, as JSON; its first packet |
//! | 2 welcome | the handshake of the accepting node, as JSON; its first packet |
//! | 3 refusal | the reason, as text; the connection ends |
//! | 4 frame | a `pinion_shard::consensus::peer::Frame` |
//! | 5 requests | how many groups they are for, u16; of each the group u32 and the term u64 in which it is led; items of `pinion_cluster::exchange::message` |
//! | 6 replies | items of `pinion_cluster::exchange::message` |
//! | 7 ping | none, or the ids of members whose endpoints are wanted, u64 each. The receiver answers |
//! | 8 pong | none, or the feature level in force, u16 |
//! | 9 part | 0, or in the last part the kind of the whole, u8; the next bytes of a body. Whole packets may come between its parts |
//! | 10 bus | a packet of the pub/sub bus; since protocol version 7 |
//! | 11 endpoints | a JSON list; the answer to a ping with ids |
//! | 12 progress | the number and the id of the sender's start, and the durable blocks of its core's log, u64 each; since protocol version 8 |

use bytes::Bytes;
use pinion_state::limits::BATCH_BYTES_MAX;

const HEADER_BYTES: usize = 9;
/// Where the part begins that the checksum covers.
const CHECKED_FROM: usize = 8;
/// The kind of a part, which nobody outside sees.
const PART: u8 = 9;

/// Bytes of the longest body: a batch of the longest, and all that may stand beside it.
pub const BODY_BYTES_MAX: usize = BATCH_BYTES_MAX + (16 << 20);
/// The same limit before the peer has identified itself. A handshake lists the ids of all members.
pub const GREETING_BYTES_MAX: usize = 48 << 10;

/// The kind of a packet, which determines the format of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Hello = 1,
    Welcome,
    Refusal,
    Frame,
    Requests,
    Replies,
    Ping,
    Pong,
    Bus = 10,
    Endpoints,
    Progress,
}

const KINDS: [Kind; 11] = [
    Kind::Hello,
    Kind::Welcome,
    Kind::Refusal,
    Kind::Frame,
    Kind::Requests,
    Kind::Replies,
    Kind::Ping,
    Kind::Pong,
    Kind::Bus,
    Kind::Endpoints,
    Kind::Progress,
];

/// Bytes that are no packet: the connection is worth nothing any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// Too long a body.
    #[error("what came is no packet of another node")]
    Length,
    /// A record of TLS in the place of a greeting.
    #[error(
        "it speaks TLS and this end does not: give --nodes-tls-cert-file to all nodes and tools, or to none"
    )]
    Tls,
    /// Bytes changed on their way.
    #[error("a packet was damaged on its way")]
    Checksum,
    /// A kind that this version does not know.
    #[error("a packet has the unknown kind {0}")]
    Kind(u8),
}

/// Appends a packet whose body `write` appends.
pub fn put(out: &mut Vec<u8>, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
    put_any(out, kind as u8, write);
}

/// Appends the next part of a body. The last one `ends` it, and tells its kind.
pub fn put_part(out: &mut Vec<u8>, part: &[u8], ends: Option<Kind>) {
    put_any(out, PART, |out| {
        out.push(ends.map_or(0, |kind| kind as u8));
        out.extend_from_slice(part);
    });
}

fn put_any(out: &mut Vec<u8>, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend([0; HEADER_BYTES - 1]);
    out.push(kind);
    write(out);
    let length = u32::try_from(out.len() - at - HEADER_BYTES).expect("limits bound every packet");
    let crc = crc32c::crc32c(&out[at + CHECKED_FROM..]);
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
    out[at + 4..at + CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
}

/// What has come on a connection and is no whole packet yet.
#[derive(Debug, Default)]
pub struct Packets {
    held: Vec<u8>,
    /// What stands before was handed out.
    at: usize,
    /// The parts of a body so far.
    parts: Vec<u8>,
}

impl Packets {
    /// Takes what was received.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.held.drain(..std::mem::take(&mut self.at));
        self.held.extend_from_slice(bytes);
    }

    /// The next whole packet, whose body has at most `most` bytes. Take all of them after every [`Packets::receive`].
    ///
    /// # Errors
    /// When this is no packet: nothing behind it can be read.
    pub fn next(&mut self, most: usize) -> Result<Option<(Kind, Bytes)>, Broken> {
        while let Some((mut kind, mut body)) = self.next_as_it_came(most)? {
            if kind == PART {
                let (&ends, part) = body.split_first().ok_or(Broken::Length)?;
                if self.parts.len() + part.len() > most {
                    return Err(Broken::Length);
                }
                self.parts.extend_from_slice(part);
                if ends == 0 {
                    continue;
                }
                self.parts.shrink_to_fit();
                (kind, body) = (ends, std::mem::take(&mut self.parts).into());
            }
            let known = KINDS.into_iter().find(|known| *known as u8 == kind).ok_or(Broken::Kind(kind))?;
            return Ok(Some((known, body)));
        }
        Ok(None)
    }

    fn next_as_it_came(&mut self, most: usize) -> Result<Option<(u8, Bytes)>, Broken> {
        let rest = &self.held[self.at..];
        // An alert or a handshake: no greeting is as long as these bytes would say.
        if most <= GREETING_BYTES_MAX && matches!(rest, [21 | 22, 3, 1..=3, ..]) {
            return Err(Broken::Tls);
        }
        let Some(header) = rest.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let [a, b, c, d, e, f, g, h, kind] = *header;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > most {
            return Err(Broken::Length);
        }
        let whole = HEADER_BYTES + length;
        if rest.len() < whole {
            return Ok(None);
        }
        if u32::from_le_bytes([e, f, g, h]) != crc32c::crc32c(&rest[CHECKED_FROM..whole]) {
            return Err(Broken::Checksum);
        }
        // Entries are kept where they stand: a packet has memory of its own.
        let body = if self.at == 0 && rest.len() == whole {
            Bytes::from(std::mem::take(&mut self.held)).slice(HEADER_BYTES..)
        } else {
            let body = Bytes::copy_from_slice(&rest[HEADER_BYTES..whole]);
            self.at += whole;
            body
        };
        Ok(Some((kind, body)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packets() -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, Kind::Hello, |out| out.extend(b"card"));
        put_part(&mut out, &[7; 100], None);
        put(&mut out, Kind::Ping, |_| ());
        put_part(&mut out, &[7; 200], Some(Kind::Frame));
        out
    }

    #[test]
    fn packets_come_out_however_they_are_cut() {
        for piece in [1, 2, 9, 13, 64, 1_000] {
            let (mut packets, mut seen) = (Packets::default(), Vec::new());
            for bytes in self::packets().chunks(piece) {
                packets.receive(bytes);
                while let Some((kind, body)) = packets.next(300).expect("they are sound") {
                    seen.push((kind, body.len()));
                }
            }
            assert_eq!(seen, [(Kind::Hello, 4), (Kind::Ping, 0), (Kind::Frame, 300)]);
        }
    }

    #[test]
    fn parts_have_the_limit_of_a_body_together() {
        let mut packets = Packets::default();
        packets.receive(&self::packets());
        let kinds = [(); 3].map(|()| packets.next(299).map(|packet| packet.map(|(kind, _)| kind)));
        assert_eq!(kinds, [Ok(Some(Kind::Hello)), Ok(Some(Kind::Ping)), Err(Broken::Length)]);
    }

    /// D3: what is damaged on its way is refused.
    #[test]
    fn damaged_packets_are_refused() {
        let sound = packets();
        for bit in 0..sound.len() * 8 {
            let mut damaged = sound.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut packets = Packets::default();
            packets.receive(&damaged);
            let mut whole = 0;
            // A length that grew has the rest awaited for ever, unless it is beyond the limit.
            while let Ok(Some(_)) = packets.next(GREETING_BYTES_MAX) {
                whole += 1;
            }
            assert!(whole < 3, "bit {bit} was not noticed");
        }
    }
}

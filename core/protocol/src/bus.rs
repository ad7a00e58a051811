//! The bytes of the pub/sub bus, between cores and between nodes.
//!
//! A packet and each of its items is a tag and then its fields in the order of their declaration.
//! Numbers are little endian. A byte string has a `u32` length before it, and a list of items
//! takes the remaining bytes of its packet. Decoding never panics: other nodes send these bytes.

mod filter;

pub use filter::{Bit, Filter, Probe};

/// A namespace of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// SUBSCRIBE and PUBLISH.
    Channel,
    /// PSUBSCRIBE.
    Pattern,
    /// SSUBSCRIBE and SPUBLISH.
    Shard,
}

impl Space {
    /// All of them, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A value that is encoded in a packet.
trait Field<'a>: Sized {
    fn put(self, out: &mut Vec<u8>);
    fn take(input: &mut &'a [u8]) -> Option<Self>;
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Field<'_> for $number {
            fn put(self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                let (bytes, rest) = input.split_first_chunk()?;
                *input = rest;
                Some(Self::from_le_bytes(*bytes))
            }
        }
    )*};
}

numbers!(u8, u16, u32, u64);

impl Field<'_> for bool {
    fn put(self, out: &mut Vec<u8>) {
        out.push(self.into());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        u8::take(input).map(|byte| byte != 0)
    }
}

impl Field<'_> for Space {
    fn put(self, out: &mut Vec<u8>) {
        out.push(self as u8);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Self::ALL.get(usize::from(u8::take(input)?)).copied()
    }
}

impl<'a> Field<'a> for &'a [u8] {
    fn put(self, out: &mut Vec<u8>) {
        u32::try_from(self.len()).expect("limits bound every argument").put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut &'a [u8]) -> Option<Self> {
        let len = u32::take(input)?;
        input.split_off(..len as usize)
    }
}

/// Encoded items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a>(pub &'a [u8]);

impl<'a> Items<'a> {
    /// Decodes the items, up to the first malformed one.
    pub fn iter(mut self) -> impl Iterator<Item = Item<'a>> {
        std::iter::from_fn(move || Item::take(&mut self.0))
    }
}

impl<'a> Field<'a> for Items<'a> {
    fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0);
    }

    fn take(input: &mut &'a [u8]) -> Option<Self> {
        Some(Self(std::mem::take(input)))
    }
}

/// Declares an enum together with its codec.
macro_rules! tagged {
    ($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $tag:literal $variant:ident { $($field:ident: $type:ty),* },)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name<'a> {
            $($(#[$variant_doc])* $variant { $($field: $type),* },)*
        }

        impl<'a> $name<'a> {
            /// Appends its bytes.
            pub fn put(self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        out.push($tag);
                        $(Field::put($field, out);)*
                    })*
                }
            }

            /// Decodes one from the front of `input`.
            pub fn take(input: &mut &'a [u8]) -> Option<Self> {
                match u8::take(input)? {
                    $($tag => Some(Self::$variant { $($field: Field::take(input)?),* }),)*
                    _ => None,
                }
            }
        }
    };
}

tagged! {
    /// What a core sends to a sibling or to another node.
    Packet {
        /// A batch of queries. Ticket 0 needs no answer. `is_foreign` says that it began on another node.
        1 Ask { ticket: u64, is_foreign: bool, queries: Items<'a> },
        /// The results of a batch, on the receiver and on the cores to which it has relayed it.
        2 Answer { ticket: u64, results: Items<'a> },
        /// Changed keys. `receiver` is the name under which the receiver's requests reach the groups.
        3 Changes { receiver: u16, changes: Items<'a> },
        /// Starts or ends the changes on this connection. With `flush`, they begin with a flush.
        4 Track { is_on: bool, flush: bool },
        /// The value of `notify-keyspace-events`. The highest time and node win.
        5 Setting { classes: u16, time_ms: u64, node: u64 },
        /// An invalidation of client `from` for client `to`. No keys mean all keys.
        6 Redirect { from: u64, to: u64, keys: Items<'a> },
        /// The client to which client `from` redirects does not exist.
        7 Gone { from: u64, to: u64 },
        /// Asks for a lease on the receiver's filter at the sender's time `sent`, and confirms the version
        /// that the sender has, or 0.
        8 Lease { sent: u64, version: u64 },
        /// A filter, as its difference from the last one or, if it is whole, from an empty one. Unless
        /// `sent` is 0, it grants the lease that was asked for at that time.
        9 Filter { sent: u64, version: u64, is_whole: bool, difference: &'a [u8] },
        /// Asks a sibling to send the node's filter to the holders of its leases.
        10 Announce { ticket: u64 },
        /// All these holders have it.
        11 Announced { ticket: u64 },
        /// A batch that a sibling has received from a core of another node, on a connection that it accepted
        /// at `since`.
        12 Relay { ticket: u64, node: u64, core: u16, since: u64, queries: Items<'a> },
    }
}

tagged! {
    /// A query, a result or a change.
    Item {
        /// Query: deliver a message, and count its receivers.
        1 Publish { space: Space, channel: &'a [u8], message: &'a [u8] },
        /// Query: count the subscribers of a channel.
        2 Count { space: Space, channel: &'a [u8] },
        /// Query: name the subscriptions that match. The count is not 0 if they are too many.
        3 List { space: Space, pattern: &'a [u8] },
        /// Query: count the clients with this id on the asking node.
        4 Find { client: u64 },
        /// Result: a count that is not 0.
        5 Counted { query: u32, count: u64 },
        /// Result: a name.
        6 Named { query: u32, name: &'a [u8] },
        /// Change: the next keys were written by this request.
        7 Request { core: u16, flight: u32, index: u32 },
        /// Change: the next keys were written by this client of the sender's node. 0 is none.
        8 Client { client: u64 },
        /// Change: a key was written.
        9 Key { key: &'a [u8] },
        /// Change: any key may have been written.
        10 Flush {},
        /// Query: nothing. It replaces a message that the receiver's filter rejects, so that later queries keep
        /// their numbers.
        11 Skip {},
        /// Query: draw the heat map of each core, and count the nodes.
        12 Load { column_ms: u32, columns: u32 },
        /// Result: an encoded heat map.
        13 Loaded { query: u32, map: &'a [u8] },
        /// Query: count the receivers that a message would have. Needs feature level 3.
        14 Receivers { space: Space, channel: &'a [u8] },
        /// Result: the steps that a query costs the busiest core. It comes last, where an older node ignores it.
        15 Cost { steps: u64 },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_stable_and_truncated_input_is_refused() {
        let publish = Item::Publish { space: Space::Shard, channel: b"c", message: b"hi" };
        let (mut item, mut packet) = (Vec::new(), Vec::new());
        publish.put(&mut item);
        let ask = Packet::Ask { ticket: 7, is_foreign: true, queries: Items(&item) };
        ask.put(&mut packet);
        assert_eq!(packet, b"\x01\x07\0\0\0\0\0\0\0\x01\x01\x02\x01\0\0\0c\x02\0\0\0hi");
        assert_eq!(Packet::take(&mut &packet[..]), Some(ask));
        assert_eq!(Items(&item).iter().collect::<Vec<_>>(), [publish]);
        assert!((0..item.len()).all(|len| Item::take(&mut &item[..len]).is_none()));
    }
}

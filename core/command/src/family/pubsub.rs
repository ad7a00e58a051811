//! The pub/sub commands: declarations and parsers.

use pinion_protocol::bus::Space;
use pinion_protocol::resp::Request;
use pinion_state::limits::KEY_BYTES_MAX;

use crate::action::{Action, Local, PubSubAsk};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, pattern};
use crate::table::{EMPTY, Keys, Spec};

/// The longest channel name. The keyspace channel of the longest key fits.
const CHANNEL_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;

const SUBSCRIPTION: Spec = Spec {
    flags: "pubsub noscript loading stale",
    categories: "@pubsub @slow",
    group: "pubsub",
    since: "2.0.0",
    complexity: "Grows with the number of subscriptions that change",
    ..EMPTY
};

const PUBLICATION: Spec = Spec {
    arity: 3,
    flags: "pubsub loading stale fast",
    categories: "@pubsub @fast",
    group: "pubsub",
    ..EMPTY
};

const QUERY: Spec = Spec {
    arity: -2,
    flags: "pubsub loading stale",
    categories: "@pubsub @slow",
    group: "pubsub",
    since: "2.8.0",
    complexity: "Grows with the number of subscribed names",
    ..EMPTY
};

const SHARD_CHANNELS: Option<Keys> = Some(Keys { first: 1, last: -1, step: 1, flags: "not_key", notes: "" });

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "subscribe",
        arity: -2,
        summary: "Starts to receive the messages of channels",
        parse: |request| channels(request, 1, PubSubAsk::Subscribe(Space::Channel)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "psubscribe",
        arity: -2,
        summary: "Starts to receive the messages of all channels that match patterns",
        parse: psubscribe,
        ..SUBSCRIPTION
    },
    Spec {
        name: "ssubscribe",
        arity: -2,
        keys: SHARD_CHANNELS,
        since: "7.0.0",
        summary: "Starts to receive the messages of sharded channels",
        parse: |request| channels(request, 1, PubSubAsk::Subscribe(Space::Shard)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "unsubscribe",
        arity: -1,
        summary: "Ends the subscriptions to some channels, or to all",
        parse: |_| Ok(Action::PubSub(PubSubAsk::Unsubscribe(Space::Channel))),
        ..SUBSCRIPTION
    },
    Spec {
        name: "punsubscribe",
        arity: -1,
        summary: "Ends the subscriptions to some patterns, or to all",
        parse: |_| Ok(Action::PubSub(PubSubAsk::Unsubscribe(Space::Pattern))),
        ..SUBSCRIPTION
    },
    Spec {
        name: "sunsubscribe",
        arity: -1,
        keys: SHARD_CHANNELS,
        since: "7.0.0",
        summary: "Ends the subscriptions to some sharded channels, or to all",
        parse: |_| Ok(Action::PubSub(PubSubAsk::Unsubscribe(Space::Shard))),
        ..SUBSCRIPTION
    },
    Spec {
        name: "publish",
        class: Class::PUBLISHES,
        since: "2.0.0",
        summary: "Sends a message to the subscribers of a channel on all nodes",
        complexity: "Grows with the number of receivers and of subscribed patterns",
        parse: |request| publish(request, Space::Channel),
        ..PUBLICATION
    },
    Spec {
        name: "spublish",
        class: Class::PUBLISHES,
        keys: Keys::only("not_key"),
        since: "7.0.0",
        summary: "Sends a message to the subscribers of a sharded channel",
        complexity: "Grows with the number of receivers",
        parse: |request| publish(request, Space::Shard),
        ..PUBLICATION
    },
    Spec {
        name: "pubsub",
        arity: -2,
        categories: "@slow",
        group: "pubsub",
        since: "2.8.0",
        summary: "Groups the commands that inspect subscriptions",
        complexity: "That of the subcommand",
        subcommands: PUBSUB,
        ..EMPTY
    },
];

const PUBSUB: &[Spec] = &[
    Spec {
        name: "pubsub|channels",
        summary: "Lists the channels with subscribers, or those that match a pattern",
        parse: |request| list(request, Space::Channel),
        ..QUERY
    },
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        summary: "Counts the different patterns with subscribers",
        parse: |_| Ok(Action::PubSub(PubSubAsk::CountPatterns)),
        ..QUERY
    },
    Spec {
        name: "pubsub|numsub",
        summary: "Counts the subscribers of each given channel",
        complexity: "Grows with the number of given channels",
        parse: |request| channels(request, 2, PubSubAsk::CountSubscribers(Space::Channel)),
        ..QUERY
    },
    Spec {
        name: "pubsub|shardchannels",
        since: "7.0.0",
        summary: "Lists the sharded channels with subscribers, or those that match a pattern",
        parse: |request| list(request, Space::Shard),
        ..QUERY
    },
    Spec {
        name: "pubsub|shardnumsub",
        since: "7.0.0",
        summary: "Counts the subscribers of each given sharded channel",
        complexity: "Grows with the number of given channels",
        parse: |request| channels(request, 2, PubSubAsk::CountSubscribers(Space::Shard)),
        ..QUERY
    },
    Spec {
        name: "pubsub|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow",
        since: "6.2.0",
        summary: "Describes the subcommands",
        complexity: "Constant",
        parse: |_| Ok(Action::Local(Local::PubSubHelp)),
        ..QUERY
    },
];

fn channel(name: &[u8]) -> Result<(), CommandError<'static>> {
    let too_long = CommandError::Unsupported("ERR channel name exceeds maximum allowed size (65536 bytes)");
    if name.len() > CHANNEL_BYTES_MAX { Err(too_long) } else { Ok(()) }
}

/// A command whose arguments from `first` on are channels.
fn channels(request: Request<'_>, first: usize, ask: PubSubAsk) -> Parsed<'_> {
    request.args(first).try_for_each(channel)?;
    Ok(Action::PubSub(ask))
}

fn psubscribe(request: Request<'_>) -> Parsed<'_> {
    request.args(1).try_for_each(|name| pattern(name).map(drop))?;
    Ok(Action::PubSub(PubSubAsk::Subscribe(Space::Pattern)))
}

fn publish(request: Request<'_>, space: Space) -> Parsed<'_> {
    channel(request.arg(1))?;
    Ok(Action::PubSub(PubSubAsk::Publish(space)))
}

fn list(request: Request<'_>, space: Space) -> Parsed<'_> {
    if request.len() > 3 {
        return Err(CommandError::SubcommandSyntax(request));
    }
    request.get(2).map(pattern).transpose()?;
    Ok(Action::PubSub(PubSubAsk::List(space)))
}

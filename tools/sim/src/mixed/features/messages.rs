//! Rounds in which publishers announce stored data to a subscriber.
//!
//! A message may be lost, unless the reply to its PUBLISH counts the subscriber.

use crate::mixed::client::{Client, Outcome, World};

/// The pipelines of all publishers in one round.
const PIPELINES: usize = 3;

struct Subscriber {
    round: u64,
    subscription: Client,
    reader: Client,
    /// By publisher: the numbers of the messages that have arrived.
    heard: [Vec<u64>; 2],
}

/// Messages arrive at most once, in the order of their publisher, and after the data that they announce.
pub(super) async fn publish(world: &World, round: u64) -> Outcome {
    let (mut subscription, reader) = (world.connect()?, world.connect()?);
    subscription.expect(&format!("SUBSCRIBE news:{round}"), &format!("[subscribe news:{round} 1]")).await?;
    let mut subscriber = Subscriber { round, subscription, reader, heard: Default::default() };
    let mut publishers = [(world.connect()?, 0), (world.connect()?, 0)];
    for _ in 0..PIPELINES {
        let from = world.draw(..2) as usize;
        let (publisher, sent) = &mut publishers[from];
        for _ in 0..world.draw(1..=3) {
            publisher.send(&format!("SET story:{round}:{from}:{sent} x; PUBLISH news:{round} {from}:{sent}"));
            *sent += 1;
        }
        let end = world.now().plus_millis(world.draw(..300));
        while subscriber.subscription.has_input_before(end).await {
            subscriber.receive().await?;
        }
    }
    let mut counted = Vec::new();
    for (from, (publisher, sent)) in publishers.iter_mut().enumerate() {
        for number in 0..*sent {
            publisher.expect_replies("OK").await?;
            match publisher.reply().await?.as_str() {
                "0" => {}
                "1" => counted.push((from, number)),
                count => return Err(publisher.violation(&format!("wrong reply: {count} receivers"))),
            }
        }
    }
    subscriber.subscription.send("PING");
    while subscriber.receive().await? {}
    if let Some(lost) = counted.iter().find(|(from, number)| !subscriber.heard[*from].contains(number)) {
        return Err(subscriber.subscription.violation(&format!("the counted message {lost:?} was lost")));
    }
    world.scene().report.counts.add("messages", counted.len() as u64);
    Ok(())
}

impl Subscriber {
    /// Checks the next message. False if the reply to PING comes instead.
    async fn receive(&mut self) -> Outcome<bool> {
        let (round, text) = (self.round, self.subscription.reply().await?);
        if text == "[pong ]" {
            return Ok(false);
        }
        let parse = || {
            let message = text.strip_prefix(&format!("[message news:{round} "))?.strip_suffix(']')?;
            let (from, number) = message.split_once(':')?;
            from.parse::<usize>().ok().zip(number.parse().ok())
        };
        let (from, number) =
            parse().ok_or_else(|| self.subscription.violation(&format!("wrong reply: {text}")))?;
        let heard = &mut self.heard[from];
        if heard.last() >= Some(&number) {
            return Err(self
                .subscription
                .violation(&format!("repeated or out of order: {text} after {heard:?}")));
        }
        heard.push(number);
        if self.reader.call(&format!("EXISTS story:{round}:{from}:{number}")).await? == "0" {
            return Err(self.reader.violation("announced before it was stored"));
        }
        Ok(true)
    }
}

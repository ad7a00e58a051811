//! Adds messages to a queue.
//!
//! A send to a standard queue is one request that writes only new records, so senders never conflict with each
//! other. A send to a FIFO queue also takes sequence numbers, and checks and records deduplication ids.

use std::collections::BTreeMap;

use pinion_io::collect::CollectTree as _;

use super::Sqs;
use super::fault::Result;
use super::layout::{
    Entry, GROUP, HEAD, Head, MESSAGE, Message, SEQUENCE, TOKEN, TOKEN_LOG, Token, Unit, WAITING, by_id,
    by_number, id_of,
};
use super::partition::{Edit, Open, value_of};
use crate::store::Record;

/// How long a deduplication id or a receive attempt id is remembered, in milliseconds.
pub const TOKEN_MS: u64 = 5 * 60_000;

/// A message on its way into a queue.
pub struct Outgoing<'a> {
    pub message: &'a Message,
    pub entry: Entry,
    /// Identifies its duplicates, if they are to be dropped.
    pub token: Option<u128>,
}

/// The id and the sequence number of a message, or of the earlier one that it duplicates.
pub type Accepted = (u128, u64);

impl Edit<'_> {
    /// The last sequence number, from a read of [`SEQUENCE`]. The first follows the clock, so that numbers keep
    /// growing after a purge.
    pub fn last_sequence(&self, found: &[Record]) -> Result<u64> {
        Ok(value_of(found)?.unwrap_or(self.now.wall_ms << 20))
    }

    /// The token in a point read, unless it has expired.
    pub fn live_token(&self, found: &[Record]) -> Result<Option<Token>> {
        Ok(value_of::<Token>(found)?.filter(|token| !self.now.has_reached(token.made.plus(TOKEN_MS))))
    }

    pub fn put_token(&mut self, id: u128, token: &Token) {
        self.put(&by_id(TOKEN, id), token);
        self.put(&by_number(TOKEN_LOG, token.sequence), &id);
    }
}

impl Sqs {
    /// An edit that adds messages to a partition. Unless `is_blind`, it has checked the queue's revision.
    pub(super) async fn enqueue<'a>(
        &'a self,
        open: &'a Open,
        partition: usize,
        messages: &[Outgoing<'_>],
        is_blind: bool,
    ) -> Result<(Edit<'a>, Vec<Accepted>)> {
        if open.settings.is_fifo {
            return self.enqueue_in_order(open, messages).await;
        }
        let mut edit = match open.partitions[partition].segment.get() {
            segment @ 1.. if is_blind => Edit::blind(self, open, partition, segment),
            _ => Edit::begin(self, open, partition, &[]).await?.0,
        };
        for Outgoing { message, entry, .. } in messages {
            edit.put(&by_id(MESSAGE, entry.id), *message);
            edit.append(&Unit { id: entry.id, held: vec![entry.clone()], next: 0 });
        }
        Ok((edit, messages.iter().map(|outgoing| (outgoing.entry.id, 0)).collect()))
    }

    async fn enqueue_in_order<'a>(
        &'a self,
        open: &'a Open,
        messages: &[Outgoing<'_>],
    ) -> Result<(Edit<'a>, Vec<Accepted>)> {
        let group_of =
            |message: &Message| id_of(&[message.system.get("MessageGroupId").map_or("", String::as_str)]);
        let mut names = vec![SEQUENCE.to_vec()];
        for outgoing in messages {
            names.push(by_id(GROUP, group_of(outgoing.message)));
            names.extend(outgoing.token.map(|token| by_id(TOKEN, token)));
        }
        let (mut edit, found) = Edit::begin(self, open, 0, &names).await?;
        let mut sequence = edit.last_sequence(&found[0])?;
        let found: BTreeMap<_, _> = names.into_iter().zip(found).collect_tree();
        let (mut accepted, mut new_tokens, mut new_groups) = (Vec::new(), BTreeMap::new(), Vec::new());
        for Outgoing { message, entry, token } in messages {
            if let Some(id) = *token {
                let stored =
                    edit.live_token(&found[&by_id(TOKEN, id)])?.map(|token| (token.message, token.sequence));
                if let Some(earlier) = new_tokens.get(&id).copied().or(stored) {
                    accepted.push(earlier);
                    continue;
                }
                new_tokens.insert(id, (entry.id, sequence + 1));
                let token =
                    Token { made: edit.now, sequence: sequence + 1, message: entry.id, receipts: Vec::new() };
                edit.put_token(id, &token);
            }
            sequence += 1;
            let group = group_of(message);
            if found[&by_id(GROUP, group)].is_empty() && !new_groups.contains(&group) {
                new_groups.push(group);
                edit.put(&by_id(GROUP, group), &sequence);
                edit.append(&Unit { id: group, held: Vec::new(), next: sequence });
            }
            edit.put(&by_id(MESSAGE, entry.id), *message);
            edit.put(&by_number(&by_id(WAITING, group), sequence), &Entry { sequence, ..entry.clone() });
            accepted.push((entry.id, sequence));
        }
        if edit.is_changed() {
            edit.put(SEQUENCE, &sequence);
        }
        Ok((edit, accepted))
    }

    /// Adds messages to one partition, atomically. Without messages it still checks the queue's revision.
    pub(super) async fn send(&self, open: &Open, messages: &[Outgoing<'_>]) -> Result<Vec<Accepted>> {
        let (partition, mut is_blind) = (self.any_partition(open), true);
        let local = &open.partitions[partition];
        let _serial =
            if open.settings.is_fifo { Some(self.turns.wait(local.send_turn()).await) } else { None };
        let attempt = async || {
            let (edit, accepted) =
                self.enqueue(open, partition, messages, std::mem::take(&mut is_blind)).await?;
            // Each send learns the newest segment, so a busy sender does not meet a closed one.
            if let Ok(Some(head)) = value_of::<Head>(&edit.commit(&[HEAD.to_vec()]).await?[0]) {
                local.segment.update(|known| known.max(head.segment));
            }
            Ok(accepted)
        };
        self.retry(attempt).await
    }
}

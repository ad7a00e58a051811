//! Deletes received messages, and changes their visibility.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;

use super::Sqs;
use super::attributes::VISIBILITY_S_MAX;
use super::codec::{decode, encode};
use super::fault::{Code, Fault, Result, Retry};
use super::layout::{MESSAGE, Receipt, UNIT, by_id};
use super::partition::{Edit, Open, Units, units_of};

/// What to do with a received message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Delete,
    /// Hide it for this many seconds from now.
    Hide(u64),
}

impl Receipt {
    pub fn handle(&self) -> String {
        URL_SAFE_NO_PAD.encode(encode(self))
    }

    pub fn parse(handle: &str) -> Result<Self> {
        URL_SAFE_NO_PAD.decode(handle).ok().and_then(|bytes| decode(&bytes).ok()).ok_or_else(invalid_handle)
    }
}

fn invalid_handle() -> Fault {
    Code::ReceiptHandleIsInvalid.with("The receipt handle is not valid for this queue.")
}

fn apply(edit: &mut Edit<'_>, units: &mut Units, receipt: &Receipt, action: Action) -> Result<()> {
    if receipt.queue != edit.open.queue.id || receipt.partition >= edit.open.queue.partitions {
        return Err(invalid_handle());
    }
    let held = units.get_mut(&receipt.unit).map(|(_, unit)| &mut unit.held);
    let found =
        held.and_then(|held| Some((held.iter().position(|entry| entry.id == receipt.message)?, held)));
    let Some((index, held)) = found else {
        let why = "The message does not exist or is not available for a change of its visibility timeout.";
        return if action == Action::Delete { Ok(()) } else { Err(Fault::invalid(why)) };
    };
    let (entry, now) = (&mut held[index], edit.now);
    let is_in_flight = entry.receives == receipt.receives && entry.due.wall_ms > now.wall_ms;
    match action {
        Action::Delete if !is_in_flight && edit.open.settings.is_fifo => {
            return Err(Fault::invalid("The receipt handle has expired."));
        }
        Action::Delete => edit.delete(&by_id(MESSAGE, held.remove(index).id)),
        // As on AWS, a late change succeeds and has no effect. Another consumer may hold the message now.
        Action::Hide(_) if !is_in_flight => {}
        Action::Hide(seconds)
            if now.wall_ms.saturating_sub(entry.received_ms) / 1000 + seconds > VISIBILITY_S_MAX =>
        {
            return Err(Fault::invalid(
                "A message can be invisible for at most 43200 seconds after its receive.",
            ));
        }
        Action::Hide(seconds) => entry.due = now.due_in(seconds),
    }
    Ok(())
}

impl Sqs {
    async fn settle_in(
        &self,
        open: &Open,
        partition: usize,
        actions: &[&(Receipt, Action)],
    ) -> Result<Vec<Result<()>>> {
        // A delete from a standard queue leaves the head alone, so it needs no turn.
        let needs_head = open.settings.is_fifo || actions.iter().any(|(_, action)| *action != Action::Delete);
        let _serial = if needs_head {
            Some(self.turns.wait(open.partitions[partition].head_turn()).await)
        } else {
            None
        };
        let names: Vec<_> = actions.iter().map(|(receipt, _)| by_id(UNIT, receipt.unit)).collect();
        let attempt = async || {
            let (mut edit, found) = Edit::begin(self, open, partition, &names).await?;
            let mut units = units_of(&found)?;
            let results = actions
                .iter()
                .map(|(receipt, action)| apply(&mut edit, &mut units, receipt, *action))
                .collect();
            edit.replace_changed(units).await?;
            edit.commit(&[]).await.map(|_| results)
        };
        self.retry(attempt).await
    }

    /// Applies actions, atomically within each partition, and returns the result of each.
    pub(super) async fn settle(&self, name: &str, actions: &[(Receipt, Action)]) -> Result<Vec<Result<()>>> {
        let mut results: Vec<Option<Result<()>>> = vec![None; actions.len()];
        let work = async |open: &Open| {
            let count = open.partitions.len();
            let mut shares = vec![Vec::new(); count];
            for index in (0..actions.len()).filter(|&index| results[index].is_none()) {
                shares[actions[index].0.partition as usize % count].push(index);
            }
            let settle = async |(partition, share): (usize, Vec<usize>)| {
                let actions: Vec<_> = share.iter().map(|&index| &actions[index]).collect();
                (self.settle_in(open, partition, &actions).await, share)
            };
            let shares = shares.into_iter().enumerate().filter(|(_, share)| !share.is_empty());
            for (settled, share) in join_all(shares.map(settle)).await {
                let settled = match settled {
                    Err(Fault { retry: Some(Retry::Stale), .. }) => continue,
                    settled => settled.unwrap_or_else(|fault| vec![Err(fault); share.len()]),
                };
                share.into_iter().zip(settled).for_each(|(index, result)| results[index] = Some(result));
            }
            results.iter().cloned().collect::<Option<_>>().ok_or_else(Fault::stale)
        };
        match self.with_queue(name, work).await {
            // Some partitions may have committed.
            Err(fault) if results.iter().any(Option::is_some) => {
                Ok(results.into_iter().map(|result| result.unwrap_or_else(|| Err(fault.clone()))).collect())
            }
            settled => settled,
        }
    }
}

//! Rounds that back the cluster up as `pinionctl backup` does, and restore it on a new node.

use pinion_lsm::Timestamp;
use pinion_protocol::resp::reply::Value;
use pinion_state::snapshot::{Cut, Page, Refusal};

use super::{Facts, audit, insist};
use crate::mixed::client::{Client, Outcome, World};
use crate::mixed::restore::{self, Chunk};

/// Longer than any round, so no pin needs a renewal.
const LEASE_MS: u64 = 600_000;
/// `pinionctl backup` fails after this many late pins.
const PIN_ATTEMPTS: usize = 5;
/// The transactions that are in flight around a cut.
const TRANSACTIONS: usize = 4;

struct Snapshot {
    cut: Cut,
    /// Where the rows of each keyspace begin.
    cursors: Vec<Value>,
    /// What a restored node must answer.
    facts: Facts,
    /// The two keys of each transaction that ran beside the cut.
    pairs: Vec<String>,
}

struct Backup<'a> {
    world: &'a World,
    client: Client,
    /// The timestamps that some group may have pinned.
    pins: Vec<Timestamp>,
    chunks: Vec<Chunk>,
}

/// Restores a full backup, or one with a layer of changes.
pub(super) async fn backup(world: &World) -> Outcome {
    let client = world.connect()?.accepting(&["NOSNAPSHOT", "NOCHANGES"]);
    let mut backup = Backup { world, client, pins: Vec::new(), chunks: Vec::new() };
    let point = backup.create().await;
    for at in backup.pins {
        insist(world, async || world.connect()?.expect(&pin(at, 0), "OK").await).await?;
    }
    let Some(Snapshot { cut, facts, pairs, .. }) = point? else { return Ok(()) };
    let check = async |restored: World| {
        insist(&restored, async || check_pairs(&restored, &pairs).await).await?;
        restored.scene().models.facts = facts;
        audit(restored).await
    };
    restore::run(world, &backup.chunks, cut, check)
        .map_err(|why| format!("in the restored {cut:?}: {why}"))?;
    world.scene().report.counts.add("restores", 1);
    Ok(())
}

fn pin(at: Timestamp, lease_ms: u64) -> String {
    format!("PINION SNAPSHOT PIN {} {lease_ms}", at.0)
}

async fn check_pairs(restored: &World, pairs: &[String]) -> Outcome {
    let mut client = restored.connect()?;
    for pair in pairs {
        if client.call(&format!("EXISTS {pair}")).await? == "1" {
            return Err(client.violation("the cut divides a transaction"));
        }
    }
    Ok(())
}

impl Backup<'_> {
    /// Returns the snapshot that the chunks add up to, unless a SWAPDB has prevented it.
    async fn create(&mut self) -> Outcome<Option<Snapshot>> {
        let full = self.snapshot().await?;
        if !self.read(&full, None).await? {
            return Ok(None);
        }
        if self.world.draw(..2) == 0 {
            let next = self.snapshot().await?;
            if self.read(&next, Some(full.cut.at)).await? {
                self.world.scene().report.counts.add("archive_layers", 1);
                return Ok(Some(next));
            }
        }
        Ok(Some(full))
    }

    /// Pins a snapshot, and then overwrites a key in it.
    async fn snapshot(&mut self) -> Outcome<Snapshot> {
        for _ in 0..PIN_ATTEMPTS {
            let round = self.world.next_round();
            self.client.expect(&format!("SET backup:{round} before"), "OK").await?;
            let (pairs, _writers) = self.start_transactions(round).await?;
            let mut facts = self.world.scene().models.facts.clone();
            facts.reads.push((format!("GET backup:{round}"), "before".to_owned()));
            let cut = self.cut().await?;
            self.pins.push(cut.at);
            self.client.send(&pin(cut.at, LEASE_MS));
            if let Value::Array(cursors) = self.client.value().await? {
                self.client.expect(&format!("SET backup:{round} after"), "OK").await?;
                self.world.add_fact(format!("GET backup:{round}"), "after");
                return Ok(Snapshot { cut, cursors, facts, pairs });
            }
        }
        Err(self.client.violation("no progress: every pin came too late"))
    }

    /// Returns their keys and their connections.
    async fn start_transactions(&self, round: u64) -> Outcome<(Vec<String>, Vec<Client>)> {
        let (mut pairs, mut writers) = (Vec::new(), Vec::new());
        for number in 0..TRANSACTIONS {
            let [one, other] = ["one", "other"].map(|name| format!("{name}:{round}:{number}"));
            let mut writer = self.world.connect()?;
            writer.send(&format!("MSET {one} {round:064} {other} {round:064}"));
            pairs.push(format!("{one} {other}"));
            writers.push(writer);
            self.world.pause(8).await;
        }
        Ok((pairs, writers))
    }

    async fn cut(&mut self) -> Outcome<Cut> {
        self.client.send("PINION SNAPSHOT CUT");
        if let Value::Array(numbers) = self.client.value().await?
            && let [Value::Int(at), Value::Int(time_ms), Value::Int(time_shift_ms)] = numbers[..]
        {
            return Ok(Cut {
                at: Timestamp(at.cast_unsigned()),
                time_ms: time_ms.cast_unsigned(),
                time_shift_ms,
            });
        }
        Err(self.client.violation("wrong reply: not a cut"))
    }

    /// Adds the rows of a snapshot, or its changes `since` another. False if a flush or SWAPDB prevents that.
    async fn read(&mut self, snapshot: &Snapshot, since: Option<Timestamp>) -> Outcome<bool> {
        // In a long pause, compactions, hand-overs and elections pass the pin.
        self.world.pause([10, 3_000][self.world.draw(..2) as usize]).await;
        let (at, since) = (snapshot.cut.at.0.to_string(), since.map(|since| since.0.to_string()));
        let (mut cursors, mut chunks) = (snapshot.cursors.clone(), Vec::new());
        while let Some(Value::Bulk(Some(from))) = cursors.pop() {
            let mut words = vec![&b"PINION"[..], b"SNAPSHOT", b"READ", at.as_bytes(), &from];
            words.extend(since.as_ref().map(String::as_bytes));
            self.client.send_words(&words);
            let page = match self.client.value().await? {
                Value::Bulk(Some(page)) => page,
                Value::Error(why)
                    if why != Refusal::Unpinned.text() && self.world.scene().models.has_swapped =>
                {
                    return Ok(false);
                }
                other => return Err(self.client.violation(&format!("a pin was lost: {other:?}"))),
            };
            let page = Page::decode(&page).map_err(|_| self.client.violation("wrong reply: not a page"))?;
            chunks
                .push(page.rows.iter().map(|(row, cell)| (row.to_vec(), cell.map(<[u8]>::to_vec))).collect());
            cursors.extend(page.next.map(|next| Value::Bulk(Some(next.to_vec()))));
        }
        self.chunks.append(&mut chunks);
        Ok(true)
    }
}

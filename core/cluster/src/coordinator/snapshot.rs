//! The jobs of PINION SNAPSHOT.

use std::rc::Rc;

use pinion_command::SnapshotAsk;
use pinion_state::part::Part;
use pinion_state::snapshot::{self, Refusal};
use pinion_state::transaction::{Abort, Footprint, Link, Session};

use super::{Job, Program, Run};
use crate::routing::objects::Objects;

pub(super) fn reply<'p>(parts: impl IntoIterator<Item = Part<'p>>) -> Vec<u8> {
    let mut reply = Vec::new();
    parts.into_iter().for_each(|part| part.put(&mut reply));
    reply
}

pub(super) fn array<'p>(items: impl IntoIterator<Item = Part<'p>>) -> Vec<u8> {
    let items: Vec<Part<'p>> = items.into_iter().collect();
    reply([Part::Array(items.len() as u32)].into_iter().chain(items))
}

fn refusal(refusal: Refusal) -> Vec<u8> {
    reply([Part::Failure(refusal.text().as_bytes())])
}

async fn run_unlocked(ask: &SnapshotAsk, link: &Link) -> Result<Vec<u8>, Abort> {
    Ok(match *ask {
        SnapshotAsk::Cut => unreachable!("it takes locks"),
        SnapshotAsk::Blob { .. } => unreachable!("it has its own program"),
        SnapshotAsk::List => {
            array(snapshot::survey(link).await?.pinned.iter().map(|at| Part::Int(at.0.cast_signed())))
        }
        SnapshotAsk::Pin { at, lease_ms: 0 } => {
            snapshot::pin(link, at, 0).await.map(|_| reply([Part::Ok]))?
        }
        SnapshotAsk::Pin { at, lease_ms } => {
            let survey = snapshot::pin(link, at, lease_ms).await?;
            let cursors: Vec<[u8; 2]> = survey.keyspaces().collect();
            match survey.complete.contains(&at) {
                true => array(cursors.iter().map(|cursor| Part::Bulk(cursor))),
                false => refusal(Refusal::Unpinned),
            }
        }
        SnapshotAsk::Read { at, ref from, since } => snapshot::read(link, at, since, from)
            .await?
            .map_or_else(refusal, |page| reply([Part::Bulk(&page)])),
    })
}

impl Program for SnapshotAsk {
    fn run_without_locks<'a>(&'a self, link: &'a Link) -> Option<Run<'a>> {
        (*self != Self::Cut).then(|| -> Run<'a> { Box::pin(run_unlocked(self, link)) })
    }

    fn run<'a>(&'a self, session: &'a mut Session, _: &'a Link) -> Run<'a> {
        Box::pin(async {
            let cut = session.cut().await?;
            Ok(array([cut.at.0.cast_signed(), cut.time_ms.cast_signed(), cut.time_shift_ms].map(Part::Int)))
        })
    }
}

impl Job {
    /// The job of a subcommand of PINION SNAPSHOT.
    pub fn of_snapshot(link: &Link, objects: &Objects, ask: SnapshotAsk) -> Self {
        let (mut declared, mut bytes) = (Footprint::default(), size_of::<SnapshotAsk>());
        match &ask {
            SnapshotAsk::Cut if pinion_io::planted::is("cut-without-locks") => {}
            SnapshotAsk::Cut => link.groups().iter().for_each(|&group| declared.add_group(group)),
            SnapshotAsk::Read { from, .. } => bytes += from.len(),
            SnapshotAsk::Blob { id, bytes } => return Self::of_blob(objects, *id, bytes.clone()),
            SnapshotAsk::List | SnapshotAsk::Pin { .. } => {}
        }
        Self { program: Rc::new(ask), declared, is_shared: true, bytes }
    }
}

//! Feeds the flushes of a chain to a [`Replay`], and reads those again that are not in memory.

use pinion_io::crypto::{Keys, Opener, Unopened};
use pinion_io::disk::Disk;

use super::encryption::open_body;
use super::error::OpenError;
use super::format::{BLOCK_PAYLOAD_BYTES, RECORD_HEADER_BYTES, RecordType};
use super::head::Head;
use super::holding::{Holder, Holding};
use super::open::dir_of;
use super::read::Scanned;
use super::records::{Assembler, Record};
use super::replay::{Outcome, Replay};
use super::scan::{Chain, Found};
use super::wal::SegmentFile;
use crate::LogId;

pub(super) struct Replayer<'c> {
    log: LogId,
    dir: String,
    chain: &'c Chain,
    opener: Opener,
    assembler: Assembler,
    replay: Replay,
}

impl<'c> Replayer<'c> {
    pub fn new(
        log: LogId,
        keys: &Keys,
        head: &Head,
        (chain, files): (&'c Chain, &[Scanned]),
        holding: Holding,
    ) -> Self {
        let (dir, blocks) = (dir_of(log), files.iter().map(|file| file.blocks.len()).sum::<usize>());
        let entries_max = blocks * BLOCK_PAYLOAD_BYTES / RECORD_HEADER_BYTES;
        let replay = Replay::new(&dir, head.accepted, entries_max, Holder::new(holding));
        Self { log, dir, chain, opener: Opener::new(keys.clone()), assembler: Assembler::default(), replay }
    }

    /// Replays files whose records are all in memory.
    pub fn run(mut self, files: &[Scanned]) -> Result<Outcome, OpenError> {
        self.chain.found.iter().try_for_each(|found| self.feed(found, files))?;
        Ok(self.replay.finish(self.chain.oldest))
    }

    /// Replays any files. A piece that it reads stays in memory only while flushes need it.
    pub async fn read(mut self, disk: &Disk, files: &mut [Scanned]) -> Result<Outcome, OpenError> {
        let mut loaded: Vec<(usize, usize)> = Vec::new();
        for found in &self.chain.found {
            if let &Found::Flush { segment, slot, blocks, .. } = found {
                let (file, pieces) = (self.chain.segments[segment].1, Scanned::pieces_of(slot, blocks));
                let passed =
                    loaded.extract_if(.., |(other, piece)| *other != file || !pieces.contains(piece));
                passed.for_each(|(file, piece)| files[file].forget(piece));
                for piece in pieces {
                    if !files[file].is_in_memory(piece) {
                        files[file].read_piece(disk, &self.dir, piece).await?;
                        loaded.push((file, piece));
                    }
                }
                self.replay.holder.is_flush_kept = loaded.is_empty();
            }
            self.feed(found, files)?;
        }
        Ok(self.replay.finish(self.chain.oldest))
    }

    fn feed(&mut self, found: &Found, files: &[Scanned]) -> Result<(), OpenError> {
        let Self { log, dir, chain, opener, assembler, replay } = self;
        let ((segment, file), slot, blocks, bytes) = match *found {
            Found::Flush { segment, slot, blocks, bytes } => (&chain.segments[segment], slot, blocks, bytes),
            Found::Damage { damage, start } => {
                assembler.interrupt();
                replay.damage(damage, start);
                return Ok(());
            }
        };
        let file = &files[*file];
        replay.at(segment.base.plus(slot as u64));
        let (path, mut unopened) = (|| SegmentFile::path(dir, file.file.number), None);
        let fed = assembler.feed(&file.payload(slot, blocks, bytes), segment.start_of(slot), |record| {
            let header = record.header;
            match record.body.map(|body| open_body(opener, *log, &header, body)).transpose() {
                Ok(body) => replay.record(Record { body, ..record }),
                Err(Unopened::Key(error)) => unopened = Some(OpenError::Key { file: path(), error }),
                Err(Unopened::NotAuthentic) => {
                    let (group, index) = (header.group, header.index);
                    unopened = Some(OpenError::NotAuthentic { file: path(), group, index });
                }
            }
        });
        unopened.map_or(Ok(()), Err)?;
        fed.map_err(|unknown| OpenError::Version {
            file: path(),
            found: u32::from(unknown.record),
            known: RecordType::Restart as u32,
        })
    }
}

//! The bytes of the file `NODE`, little endian.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 8 | `PINIONND` |
//! | 8 | 4 | crc32c of everything from offset 12 to `length` |
//! | 12 | 4 | `length`: bytes used, header included |
//! | 16 | 2 | format version: 3 with homes, else 2 with a placement, else 1; plus 32768 during a forced recovery |
//! | 18 | 2 | incarnation of the replicas |
//! | 20 | 4 | feature level |
//! | 24 | 16 | cluster id |
//! | 40 | 8 | node id |
//! | 48 | 2 | cores that the groups are homed on |
//! | 50 | 2 | cores to which a move of the groups has begun; 0: none is under way; as before: it is being bootstrapped |
//! | 52 | 2 | number of data groups |
//! | 54 | 1 | replication factor; 0: every member |
//! | 55 | 1 | sets of voters in the placement |
//! | 56 | 8 each | data groups: id (4), first slot (2), slot after the last (2) |
//! | | 1 each | those sets: a bit for each founder, the lowest for the lowest id |
//! | | 8 each | up to `length`: the replicas with which every group was bootstrapped, but for that of this node; feature levels 2 and 3 |
//! | | any, then 4 | version 3: the [homes](super::Homes) as JSON, and their length. The founders end before them |
//!
//! The file is padded with zeros to whole blocks.

use pinion_io::disk::BLOCK_BYTES;
use pinion_wal::GroupId;

use super::{FEATURE_LEVEL, FEATURE_LEVEL_JOINED, GroupSpec, Homes, Layout};
use crate::ids::{ClusterId, CoreId, NodeId, ReplicaId};
use crate::limits::{CORES_MAX, DATA_GROUPS_MAX, MEMBERS_MAX, VOTER_SETS_MAX};
use crate::membership::placement::VoterSet;

const MAGIC: [u8; 8] = *b"PINIONND";
/// The newest. A file that needs nothing of it has the first, which older programs read.
const VERSION: u16 = 3;
/// Added to the version during a forced recovery, so that older programs refuse the directory too.
const RECOVERING: u16 = 0x8000;
const HEADER_BYTES: usize = 56;
const GROUP_BYTES: usize = 8;
const FOUNDER_BYTES: usize = 8;
/// A bound on the JSON of one home.
const HOME_BYTES: usize = 256;

/// Bytes of the largest file.
pub(super) const BYTES_MAX: usize = (HEADER_BYTES
    + (GROUP_BYTES + 2 * HOME_BYTES) * DATA_GROUPS_MAX as usize
    + VOTER_SETS_MAX
    + FOUNDER_BYTES * MEMBERS_MAX)
    .next_multiple_of(BLOCK_BYTES);

/// Why the bytes are no layout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The file does not begin as it must.
    #[error("it does not begin with PINIONND: it was not written by this program")]
    Magic,
    /// Bytes changed, or are missing.
    #[error("its checksum is {found:08x} where {expected:08x} is expected: it is damaged")]
    Checksum {
        /// As stored.
        expected: u32,
        /// As computed.
        found: u32,
    },
    /// A length that cannot be.
    #[error("it says that it is {0} bytes long: it is damaged")]
    Length(u32),
    /// Written by a later version.
    #[error("its format is version {found}; this program reads version {known}: start a newer program")]
    Version {
        /// As stored.
        found: u16,
        /// The one we know.
        known: u16,
    },
    /// Uses features that this program does not have.
    #[error("it needs feature level {found}; this program has {known}: start a newer program")]
    FeatureLevel {
        /// As stored.
        found: u32,
        /// The one we know.
        known: u32,
    },
    /// The checksum is valid, but values contradict one another.
    #[error("its {0} is not possible")]
    Value(&'static str),
}

pub(super) fn encode(layout: &Layout) -> Vec<u8> {
    encode_marked(layout, false)
}

pub(super) fn encode_marked(layout: &Layout, is_recovering: bool) -> Vec<u8> {
    let version = if layout.homes.is_some() { VERSION } else { 1 + u16::from(!layout.placement.is_empty()) };
    let mut out = Vec::with_capacity(BLOCK_BYTES);
    out.extend(MAGIC);
    out.extend([0; 8]);
    out.extend(if is_recovering { version | RECOVERING } else { version }.to_le_bytes());
    out.extend(layout.incarnation.to_le_bytes());
    out.extend(layout.feature_level.to_le_bytes());
    out.extend(layout.cluster.0.to_le_bytes());
    out.extend(layout.node.0.to_le_bytes());
    out.extend(layout.cores.to_le_bytes());
    out.extend(layout.moving_to.unwrap_or(0).to_le_bytes());
    out.extend(u16::try_from(layout.groups.len()).expect("within its limit").to_le_bytes());
    out.extend([
        layout.replication_factor.unwrap_or(0),
        u8::try_from(layout.placement.len()).expect("within its limit"),
    ]);
    for group in &layout.groups {
        out.extend(group.id.0.to_le_bytes());
        out.extend(group.slots.start.to_le_bytes());
        out.extend(group.slots.end.to_le_bytes());
    }
    out.extend(layout.placement.iter().map(|set| set.0));
    let others = layout.founders.iter().filter(|founder| **founder != layout.replica());
    out.extend(others.flat_map(|founder| founder.0.to_le_bytes()));
    if let Some(json) = layout.homes.as_ref().map(crate::encoding::to_json) {
        out.extend(&json);
        out.extend(u32::try_from(json.len()).expect("a small file").to_le_bytes());
    }
    let length = u32::try_from(out.len()).expect("a small file");
    out[12..16].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c(&out[12..]);
    out[8..12].copy_from_slice(&crc.to_le_bytes());
    out.resize(out.len().next_multiple_of(BLOCK_BYTES), 0);
    out
}

/// The layout, and whether a forced recovery has begun.
pub(super) fn decode_marked(bytes: &[u8]) -> Result<(Layout, bool), FormatError> {
    if bytes.len() < HEADER_BYTES || bytes[..8] != MAGIC {
        return Err(FormatError::Magic);
    }
    let stated = u32_at(bytes, 12);
    let length = stated as usize;
    if length < HEADER_BYTES || length > bytes.len() || bytes[length..].iter().any(|&byte| byte != 0) {
        return Err(FormatError::Length(stated));
    }
    let (expected, found) = (u32_at(bytes, 8), crc32c::crc32c(&bytes[12..length]));
    if expected != found {
        return Err(FormatError::Checksum { expected, found });
    }
    if !(1..=VERSION).contains(&(u16_at(bytes, 16) & !RECOVERING)) {
        return Err(FormatError::Version { found: u16_at(bytes, 16), known: VERSION });
    }
    if u32_at(bytes, 20) > FEATURE_LEVEL {
        return Err(FormatError::FeatureLevel { found: u32_at(bytes, 20), known: FEATURE_LEVEL });
    }
    let (groups, end) = decode_groups(bytes, length)?;
    let (rest, homes) = match u16_at(bytes, 16) & !RECOVERING {
        VERSION => split_homes(&bytes[end..length]).ok_or(FormatError::Value("list of homes"))?,
        _ => (&bytes[end..length], None),
    };
    let (sets, founders) = rest.split_at_checked(bytes[55].into()).ok_or(FormatError::Value("placement"))?;
    let founders = decode_founders(founders)?;
    let mut layout = Layout {
        cluster: ClusterId(u128::from_le_bytes(array_at(bytes, 24))),
        node: NodeId(u64::from_le_bytes(array_at(bytes, 40))),
        incarnation: u16_at(bytes, 18),
        feature_level: u32_at(bytes, 20),
        cores: u16_at(bytes, 48),
        moving_to: Some(u16_at(bytes, 50)).filter(|cores| *cores > 0),
        groups,
        founders,
        replication_factor: Some(bytes[54]).filter(|factor| *factor > 0),
        placement: sets.iter().copied().map(VoterSet).collect(),
        homes,
    };
    if layout.homes.as_ref().is_some_and(|homes| !homes.fit(layout.cores)) {
        return Err(FormatError::Value("list of homes"));
    }
    if usize::from(bytes[54]) > MEMBERS_MAX {
        return Err(FormatError::Value("replication factor"));
    }
    let joined = layout.feature_level == FEATURE_LEVEL_JOINED;
    if layout.founders.contains(&layout.replica()) || (joined && layout.founders.is_empty()) {
        return Err(FormatError::Value("list of founders"));
    }
    if !joined {
        layout.founders.push(layout.replica());
        layout.founders.sort_unstable();
    }
    if !layout.placement.iter().all(|set| set.fits(layout.founders.len())) {
        return Err(FormatError::Value("placement"));
    }
    if layout.node.0 == 0 || layout.node.0 >= 1 << 48 || layout.incarnation == 0 {
        return Err(FormatError::Value("node id"));
    }
    let cores = [layout.cores, layout.moving_to.unwrap_or(1)];
    if !cores.iter().all(|cores| (1..=CORES_MAX).contains(cores)) {
        return Err(FormatError::Value("number of cores"));
    }
    layout.home_on(layout.cores);
    Ok((layout, u16_at(bytes, 16) & RECOVERING != 0))
}

/// The bytes before the homes, and the homes.
fn split_homes(bytes: &[u8]) -> Option<(&[u8], Option<Homes>)> {
    let (rest, len) = bytes.split_last_chunk()?;
    let (rest, json) = rest.split_at(rest.len().checked_sub(u32::from_le_bytes(*len) as usize)?);
    Some((rest, Some(serde_json::from_slice(json).ok()?)))
}

/// The groups, and where they end.
fn decode_groups(bytes: &[u8], length: usize) -> Result<(Vec<GroupSpec>, usize), FormatError> {
    let count = u32::from(u16_at(bytes, 52));
    let end = HEADER_BYTES + GROUP_BYTES * count as usize;
    if !(1..=DATA_GROUPS_MAX).contains(&count) || length < end {
        return Err(FormatError::Value("number of groups"));
    }
    let mut groups: Vec<GroupSpec> = Vec::new();
    let mut next = (crate::ids::FIRST_DATA_GROUP, 0);
    for at in (HEADER_BYTES..end).step_by(GROUP_BYTES) {
        let id = GroupId(u32_at(bytes, at));
        let slots = u16_at(bytes, at + 4)..u16_at(bytes, at + 6);
        if id < next.0 || slots.start != next.1 || slots.end <= slots.start || id.0 == u32::MAX {
            return Err(FormatError::Value("list of groups"));
        }
        next = (GroupId(id.0 + 1), slots.end);
        groups.push(GroupSpec { id, slots, core: CoreId(0) });
    }
    if next.1 != crate::SLOT_COUNT {
        return Err(FormatError::Value("list of groups"));
    }
    Ok((groups, end))
}

fn decode_founders(bytes: &[u8]) -> Result<Vec<ReplicaId>, FormatError> {
    let (founders, rest) = bytes.as_chunks::<FOUNDER_BYTES>();
    let founders: Vec<ReplicaId> = founders.iter().map(|id| ReplicaId(u64::from_le_bytes(*id))).collect();
    if !rest.is_empty() || founders.len() > MEMBERS_MAX || !founders.is_sorted_by(|a, b| a < b) {
        return Err(FormatError::Value("list of founders"));
    }
    Ok(founders)
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("N bytes")
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(array_at(bytes, at))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}

#[cfg(test)]
mod tests {
    use super::super::Home;
    use super::super::tests::wanted;
    use super::*;

    fn decode(bytes: &[u8]) -> Result<Layout, FormatError> {
        decode_marked(bytes).map(|(layout, _)| layout)
    }

    #[test]
    fn bytes_are_golden_and_come_back() {
        let layout = Layout::found(&wanted(2, Some(3)));
        let bytes = encode(&layout);
        let used: String = bytes[..80].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(used, include_str!("../../../testdata/node.hex").trim());
        assert_eq!(decode(&bytes), Ok(layout));
    }

    #[test]
    fn a_placement_is_golden_and_comes_back() {
        let mut wanted = wanted(2, Some(3));
        wanted.bootstrap.founders.extend((1..=3).map(|ahead| NodeId(wanted.bootstrap.node.0 + ahead)));
        wanted.bootstrap.placement = vec![VoterSet(0b0111), VoterSet(0b1101)];
        let layout = Layout::found(&wanted);
        let bytes = encode(&layout);
        assert_eq!([bytes[12], bytes[16], bytes[55], bytes[80], bytes[81]], [106, 2, 2, 7, 13]);
        assert_eq!(decode(&bytes), Ok(layout.clone()));
        let of_a_stranger = Layout { placement: vec![VoterSet(0b1_0011)], ..layout };
        assert_eq!(decode(&encode(&of_a_stranger)), Err(FormatError::Value("placement")));
    }

    /// A founder of a cluster on 2 cores. Group 16 is retired, 17 is being retired, and 19 and 20 are new.
    fn with_homes() -> Layout {
        let mut wanted = wanted(2, Some(3));
        wanted.bootstrap.founders.extend([NodeId(2), NodeId(3)]);
        wanted.bootstrap.placement = vec![VoterSet(0b111)];
        let bootstrap = Some(crate::membership::Voters { nodes: vec![1, 3], is_pinned: true });
        let home = |group, is_live, bootstrap| Some(Home { group, core: 1, is_live, bootstrap });
        Layout::found(&wanted)
            .with_home(GroupId(20), home(20, false, bootstrap.clone()), 9)
            .with_home(GroupId(19), home(19, true, bootstrap), 4)
            .with_home(GroupId(17), home(17, false, None), 0)
            .with_home(GroupId(16), None, 0)
    }

    #[test]
    fn homes_round_trip_in_version_3() {
        let layout = with_homes();
        let bytes = encode(&layout);
        assert_eq!((u16_at(&bytes, 16), decode(&bytes)), (3, Ok(layout.clone())));
        assert_eq!(decode_marked(&encode_marked(&layout, true)), Ok((layout.clone(), true)));
        assert_eq!(layout.homes.as_ref().map(|homes| homes.catalog_version), Some(9));
        assert_eq!(
            [0, 1].map(|core| layout.groups_on(CoreId(core)).last().copied()),
            [18, 19].map(|id| Some(GroupId(id)))
        );
    }

    #[test]
    fn impossible_homes_are_refused_despite_their_checksum() {
        let changes: [fn(&mut [Home]); 5] = [
            |homes| homes[0].core = 2,
            |homes| homes[0].group = 1,
            |homes| homes[1].group = 17,
            |homes| homes[2].bootstrap.as_mut().unwrap().nodes.clear(),
            |homes| homes[2].bootstrap.as_mut().unwrap().nodes.reverse(),
        ];
        for change in changes {
            let mut layout = with_homes();
            change(&mut layout.homes.as_mut().unwrap().groups);
            assert_eq!(decode(&encode(&layout)), Err(FormatError::Value("list of homes")), "{layout:?}");
        }
        // The last byte of the JSON, and the lowest and highest byte of its length.
        for before_end in [5, 4, 1] {
            let mut bytes = encode(&with_homes());
            let length = u32_at(&bytes, 12) as usize;
            bytes[length - before_end] ^= 1;
            let crc = crc32c::crc32c(&bytes[12..length]);
            bytes[8..12].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(decode(&bytes), Err(FormatError::Value("list of homes")), "{before_end}");
        }
    }

    /// M9: a home that is not live needs a core too, which then deletes what is left of its group.
    #[test]
    fn all_homes_follow_a_change_of_the_core_count() {
        for (cores, expected) in [(1, [0; 4]), (2, [1, 0, 1, 1]), (3, [0, 1, 2, 0])] {
            let mut layout = with_homes();
            layout.home_on(cores);
            let layout = decode(&encode(&layout)).unwrap();
            assert_eq!([17, 18, 19, 20].map(|id| layout.core_of(GroupId(id)).0), expected);
            assert_eq!(layout.unsettled().map(|home| home.group).collect::<Vec<_>>(), [17, 20]);
            assert_eq!(layout.data_groups(), [GroupId(18), GroupId(19)]);
        }
    }

    /// D3: no flipped bit goes unnoticed.
    #[test]
    fn every_flipped_bit_is_detected() {
        for bytes in [Layout::found(&wanted(2, Some(3))), with_homes()].iter().map(encode) {
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(decode(&flipped).is_err(), "bit {bit}");
            }
            assert!(decode(&bytes[..40]).is_err() && decode(&[]).is_err());
        }
    }
}

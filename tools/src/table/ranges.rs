//! What a manifest and the file `NODE` say about the range and the core of a group.

use std::fmt::Write as _;
use std::path::Path;

use pinion_io::disk::dry_run::DryRun;
use pinion_io::disk::{Disk, block_on};
use pinion_lsm::survey::Described;
use pinion_state::{FIRST_DATA_GROUP, Layout, State};
use pinion_wal::GroupId;
use serde_json::{Value, json};

use crate::recover::show_slots;

/// The layout of a data directory. Its tables can be read without one.
pub fn layout(root: &Path) -> Option<Layout> {
    let disk = Disk::new();
    block_on(&disk, &mut DryRun::new(root).ok()?, None, pinion_state::layout::load(&disk)).ok()?
}

/// A group as of its last flush.
pub struct Tenure {
    is_data: bool,
    core: Option<u16>,
    state: Option<State>,
}

impl Tenure {
    pub fn of(described: &Described, layout: Option<&Layout>) -> Self {
        let group = GroupId(described.tree.0);
        Self {
            is_data: group >= FIRST_DATA_GROUP,
            core: layout.filter(|layout| layout.lists(group)).map(|layout| layout.core_of(group).0),
            state: State::decode(&described.flush_point.state).ok(),
        }
    }

    /// Indented lines, each after a line break.
    pub fn text(&self) -> String {
        let (Some(state), mut text) = (&self.state, String::new()) else { return String::new() };
        if self.is_data {
            let core = self.core.map(|core| format!(", on core {core}")).unwrap_or_default();
            let _ = write!(text, "\n    slots {}, epoch {}{core}", show_slots(&state.slots()), state.epoch());
        }
        if let Some((job, target, slots)) = state.fence() {
            let _ = write!(
                text,
                "\n    fenced by job {job}, which hands slots {} to group {target}",
                show_slots(&slots)
            );
        }
        if let Some(catalog) = state.catalog() {
            let (version, ranges, jobs) =
                (catalog.version, catalog.ranges().len(), catalog.running().count());
            let _ = write!(text, "\n    catalog version {version}: {ranges} ranges, {jobs} running jobs");
        }
        text
    }

    /// Each range of slots excludes its end.
    pub fn json(&self) -> Value {
        let Some(state) = &self.state else { return Value::Null };
        let fence =
            state.fence().map(|(job, target, slots)| json!({"job": job, "target": target, "slots": slots}));
        json!({
            "slots": state.slots(), "epoch": state.epoch(), "core": self.core, "fence": fence,
            "catalog": state.catalog(),
        })
    }
}

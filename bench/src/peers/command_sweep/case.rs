//! One workload on data of one size, with everything that the seed draws for it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use fastrand::Rng;

use super::data::Data;
use super::shape::{Shape, Size, generator, log_uniform};
use super::template;
use super::workloads::Workload;
use crate::load;
use crate::peers::rows::{Row, Suite};
use crate::peers::side::Side;
use crate::peers::table::{Figure, Run};

/// Fewer than in the other suites, because the CPU time of a short run includes accepting them.
const CONNECTIONS: u32 = 20;
const PIPELINE: RangeInclusive<u64> = 1..=64;
/// The number of keys or elements in a command that takes several, and the limit of their bytes.
const COUNT: RangeInclusive<u64> = 2..=100;
const COUNT_BYTES_MAX: u64 = 512 << 10;
/// The limits of a load's templates, which are compiled for every run.
const EXPANSIONS_MAX: usize = 1_024;
const EXPANSION_BYTES_MAX: usize = 256 << 10;

/// One row of the sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    pub workload: &'static Workload,
    pub data: Data,
    pub size: Size,
    /// The same for all cases of this data and size.
    pub shape: Shape,
    pub pipeline: u32,
    /// The value of `<count>`.
    pub count: u64,
    /// The most expansions of the template in the load.
    pub expansions: usize,
    /// Chooses the elements of the expansions.
    seed: u64,
}

impl Case {
    pub fn draw(workload: &'static Workload, data: Data, size: Size, seed: u32) -> Self {
        let name = format!("{data:?} {size:?}");
        let shape = Shape::draw(data.scale(), size, &mut generator(seed, &name));
        let mut rng = generator(seed, &format!("{name} {}", workload.name));
        let pipeline = log_uniform(&mut rng, PIPELINE) as u32;
        let count_max = shape.elements.map_or(COUNT_BYTES_MAX / shape.bytes, |elements| elements / 2);
        let count = log_uniform(&mut rng, COUNT).min(count_max);
        Self { workload, data, size, shape, pipeline, count, expansions: EXPANSIONS_MAX, seed: rng.u64(..) }
    }

    /// The name that selects it. The variants of a command share it.
    pub fn id(&self) -> String {
        let (family, command) = (self.workload.family(), self.workload.command());
        format!("{}/{family}/{command}/{}", Suite::Sweep.name(), self.size.name())
    }

    /// Whether a server with these commands can run it.
    pub fn is_supported_by(&self, commands: &BTreeSet<String>) -> bool {
        commands.contains(self.data.required_command())
            && self.workload.commands().iter().all(|command| commands.contains(command))
    }

    /// The row with the full pipeline depth.
    pub fn row(&self) -> Row {
        let load = template::load(self.shape, self.expand());
        let mut row = Row {
            figures: &[Figure::RatePerCpu],
            script: self.workload.script,
            run: Some(run_without_warm_up),
            ..Row::new(Suite::Sweep, &self.id(), "", load).reading()
        };
        self.limit(&mut row, u32::MAX);
        row
    }

    /// Limits the operations that `row` has in flight. The connections are reduced before the depth.
    pub fn limit(&self, row: &mut Row, in_flight: u32) {
        let connections_max = if self.workload.is_serial { 1 } else { CONNECTIONS };
        let connections = (in_flight / self.pipeline).clamp(1, connections_max);
        let pipeline = in_flight.clamp(1, self.pipeline);
        (row.load.connections, row.load.pipeline) = (connections, pipeline);
        // The placeholders of a range are `<count>`, those of its last element, and the plurals.
        let has_range = ["<count>", "<last-", "s>"].iter().any(|mark| self.workload.template.contains(mark));
        let count = if has_range { format!(", {} at a time", self.count) } else { String::new() };
        let (id, title) = (&row.id, self.workload.title());
        row.title = format!("{id}: {title}{count}; {}; {connections} × P{pipeline}", self.shape);
    }

    fn expand(&self) -> Vec<String> {
        let mut rng = Rng::with_seed(self.seed);
        let first_max = self.shape.elements.map_or(0, |elements| elements - self.count);
        let (mut templates, mut bytes) = (Vec::new(), 0);
        while templates.len() < self.expansions && bytes < EXPANSION_BYTES_MAX {
            let first = rng.u64(..=first_max);
            let text =
                template::expand(self.workload.template, self.shape, first..first + self.count, rng.u64(..));
            bytes += text.len();
            templates.push(text);
        }
        templates.sort_unstable();
        templates.dedup();
        templates
    }
}

fn run_without_warm_up(side: &Side, row: &Row, mut flags: load::Options) -> Result<Run, String> {
    side.load_script(row, &mut flags)?;
    side.run_load(row, flags)
}

//! Seeds that broke a promise once: they run first.
//!
//! Each line of the list names the kind of simulation, as the command line does, the seed, and what it broke. What a seed draws may have
//! changed since.

const LIST: &str = include_str!("../../testdata/broken-seeds.txt");

/// The seeds of this `kind`, as in `--cluster`, `--groups` and `--single`.
#[must_use]
pub fn seeds(kind: &str) -> Vec<u64> {
    LIST.lines().filter_map(|line| seed_of(line, kind)).collect()
}

/// Whether the list marks a cluster seed with `(idle)`. A workload would keep its groups busy.
pub(super) fn needs_idle_groups(seed: u64) -> bool {
    LIST.lines().any(|line| line.contains(" (idle) ") && seed_of(line, "--cluster") == Some(seed))
}

fn seed_of(line: &str, kind: &str) -> Option<u64> {
    line.strip_prefix(kind)?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_the_list_names_a_seed() {
        let lines = LIST.lines().count();
        let kinds = ["--cluster", "--groups", "--mixed", "--single"].map(|kind| seeds(kind).len());
        assert!(lines > 0 && kinds.iter().sum::<usize>() == lines, "{kinds:?} of {lines}");
    }
}

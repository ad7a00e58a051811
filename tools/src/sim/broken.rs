//! Seeds that broke a promise once: they run first.
//!
//! Each line of the list names the kind of simulation, as the command line does, the seed, and what it broke. What a seed draws may have
//! changed since.

/// The seeds of this `kind`, as in `--cluster`, `--groups` and `--single`.
#[must_use]
pub fn seeds(kind: &str) -> Vec<u64> {
    let lines = include_str!("../../testdata/broken-seeds.txt").lines();
    let lines = lines.filter_map(|line| line.strip_prefix(kind)?.split_whitespace().next()?.parse().ok());
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_the_list_names_a_seed() {
        let lines = include_str!("../../testdata/broken-seeds.txt").lines().count();
        let kinds = ["--cluster", "--groups", "--single"].map(|kind| seeds(kind).len());
        assert!(lines > 0 && kinds.iter().sum::<usize>() == lines, "{kinds:?} of {lines}");
    }
}

//! Passwords for ACL GENPASS.

use std::fmt;

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// Bits of a password, at most.
const BITS_MAX: i64 = 4_096;
/// Bits of a password unless it is told.
pub(super) const BITS: i64 = 256;

/// What the host drew for the passwords of this run: from the kernel, but in the simulator.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Seed(pub [u8; 32]);

/// Whoever knows it knows the passwords.
impl fmt::Debug for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(seed)")
    }
}

/// A source of passwords that nobody can guess.
#[derive(Debug)]
pub struct Passwords(ChaCha20Rng);

impl Passwords {
    /// That of a core; those of others give other passwords.
    #[must_use]
    pub fn new(seed: &Seed, core: u16) -> Self {
        let mut random = ChaCha20Rng::from_seed(seed.0);
        random.set_stream(u64::from(core));
        Self(random)
    }

    /// A password of so many bits, rounded up to hexadecimal digits; `None` if that is no number for one.
    pub fn draw(&mut self, bits: i64) -> Option<String> {
        if !(1..=BITS_MAX).contains(&bits) {
            return None;
        }
        let digits = (bits as usize).div_ceil(4);
        let mut bytes = vec![0; digits.div_ceil(2)];
        self.0.fill_bytes(&mut bytes);
        let mut text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text.truncate(digits);
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_have_as_many_digits_as_asked_for_and_are_never_the_same() {
        let seed = Seed([7; 32]);
        let mut cores = [0, 1, 2].map(|core| Passwords::new(&seed, core));
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            assert!(cores.iter_mut().all(|core| seen.insert(core.draw(BITS).expect("a password"))));
        }
        for (bits, digits) in [(1, 1), (4, 1), (5, 2), (12, 3), (BITS_MAX, 1_024)] {
            assert_eq!(cores[0].draw(bits).expect("a password").len(), digits);
        }
        assert_eq!([0, -1, BITS_MAX + 1].map(|bits| cores[0].draw(bits)), [None, None, None]);
        assert_eq!(format!("{seed:?}"), "(seed)");
    }
}

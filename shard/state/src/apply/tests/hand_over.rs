//! The order of the steps of a hand-over in the log of its source.

use super::replica::Replica;
use crate::Control;
use crate::apply::{Fence, HandOverStep};
use crate::catalog::to_json;

fn is_fenced_after(steps: &[HandOverStep]) -> bool {
    let mut replica = Replica::open(4);
    for (step, base) in steps.iter().zip(1..) {
        replica.control(100 * base, 0, &[Control::HandOver { step: &to_json(step) }]);
    }
    replica.apply.state().tenure.fence.is_some()
}

fn fence(job: u64) -> HandOverStep {
    HandOverStep::Fence(Fence { job, target: 17, slots: 0..100 })
}

#[test]
fn an_abandoned_job_cannot_fence_its_source() {
    assert!(!is_fenced_after(&[HandOverStep::Abandon { job: 5 }, fence(5)]));
    assert!(is_fenced_after(&[HandOverStep::Abandon { job: 5 }, fence(6)]));
}

/// The target may have adopted the slots in the meantime.
#[test]
fn only_a_release_lifts_a_fence() {
    let steps = [fence(5), HandOverStep::Abandon { job: 5 }, HandOverStep::Release { job: 5, slots: 0..0 }];
    assert!(is_fenced_after(&steps[..2]));
    assert!(!is_fenced_after(&steps));
}

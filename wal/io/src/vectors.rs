//! Runs loops with the vector instructions of this CPU, which the build cannot assume.
#![expect(unsafe_code, reason = "the instructions are used after they were found to be there")]

/// Calls `work`, compiled for AVX2 if the CPU has it. Only code that is inlined into `work` gains.
#[inline(always)]
pub fn with_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") && std::arch::is_x86_feature_detected!("popcnt") {
        #[target_feature(enable = "avx2,popcnt")]
        fn call<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // SAFETY: the processor has the instructions that the function is compiled for.
        return unsafe { call(work) };
    }
    work()
}

//! Chooses the vector instructions at run time.

/// Runs `work` with AVX2 if the processor has it. That applies only to the code that is inlined into `work`.
pub(crate) fn with_wide_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx2,popcnt")]
        fn run<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        cpufeatures::new!(avx2, "avx2", "popcnt");
        if avx2::get() {
            // SAFETY: the processor and the kernel support AVX2 and POPCNT.
            return unsafe { run(work) };
        }
    }
    work()
}

//! Chooses the vector instructions at run time.

/// Runs `work` with AVX-512 or AVX2 if the processor has them. That applies only to the code that is inlined into `work`.
pub(crate) fn with_wide_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx2,popcnt")]
        fn run<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // The first processors with AVX-512 lower their clock for it. They also lack VPOPCNTDQ, and so keep to AVX2.
        #[target_feature(enable = "avx512bw,avx512vpopcntdq,popcnt")]
        fn run_wider<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        cpufeatures::new!(avx512, "avx512bw", "avx512vpopcntdq", "popcnt");
        cpufeatures::new!(avx2, "avx2", "popcnt");
        if avx512::get() {
            // SAFETY: the processor and the kernel support these parts of AVX-512, and POPCNT.
            return unsafe { run_wider(work) };
        }
        if avx2::get() {
            // SAFETY: the processor and the kernel support AVX2 and POPCNT.
            return unsafe { run(work) };
        }
    }
    work()
}

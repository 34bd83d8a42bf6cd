//! The settings of the module types. Effects state every parameter, so the replay of a log never depends on these.

/// The parameters of a new Bloom filter that its command does not give.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BloomDefaults {
    /// `bf-error-rate`, which is never NaN.
    pub error_rate: f64,
    /// `bf-initial-size`.
    pub capacity: u64,
    /// `bf-expansion-factor`. With 0, filters do not scale.
    pub expansion: u32,
}

impl Eq for BloomDefaults {}

impl Default for BloomDefaults {
    fn default() -> Self {
        Self {
            error_rate: 0.01,
            capacity: 100,
            expansion: 2,
        }
    }
}

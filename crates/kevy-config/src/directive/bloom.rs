//! The part of `[server]` with the defaults of new Bloom filters.

use super::ROW;
use super::definition::Directive;
use super::fields::number;
use crate::Settings;
use crate::value::{Field, Invalid, Kind};

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "server",
        key: "bf_error_rate",
        name: "bf-error-rate",
        kind: Kind::Notation {
            parse: set_error_rate,
            show: |settings| settings.bloom.error_rate.to_string(),
            expects: "a number from 1e-10 to below 1",
        },
        about: "The default error rate of a new Bloom filter.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "bf_initial_size",
        name: "bf-initial-size",
        kind: Kind::Integer {
            min: 1,
            max: 1 << 30,
            unit: "items",
            field: number!(bloom.capacity: u64),
        },
        about: "The default capacity of a new Bloom filter.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "bf_expansion_factor",
        name: "bf-expansion-factor",
        kind: Kind::Integer {
            min: 0,
            max: 32_768,
            unit: "",
            field: number!(bloom.expansion: u32),
        },
        about: "The default EXPANSION of a new Bloom filter. 0: it does not scale.",
        ..ROW
    },
];

fn set_error_rate(settings: &mut Settings, text: &str) -> Result<(), Invalid> {
    let rate = text.parse().ok().filter(|rate| (1e-10..1.0).contains(rate));
    settings.bloom.error_rate = rate.ok_or(Invalid::Because(
        "argument must be a number from 1e-10 to below 1",
    ))?;
    Ok(())
}

//! `[metrics]`: the HTTP endpoint.

use super::definition::Directive;
use super::{Live, RESTART, ROW};
use crate::metrics;
use crate::value::{Invalid, Kind};

pub(super) static ROWS: &[Directive] = &[Directive {
    section: "metrics",
    key: "listen",
    name: metrics::NAME,
    kind: Kind::Notation {
        parse: |settings, text| {
            let address = (!text.is_empty()).then(|| text.parse()).transpose();
            settings.metrics.listen = address.map_err(|_| Invalid::Because("not an address"))?;
            Ok(())
        },
        show: |settings| {
            settings
                .metrics
                .listen
                .map(|address| address.to_string())
                .unwrap_or_default()
        },
        expects: "an IP address and a port, such as 127.0.0.1:9121 or [::]:9121",
    },
    live: Live::Fixed(RESTART),
    about: "Where Prometheus metrics and probes are served over HTTP. Empty: nowhere.",
    ..ROW
}];

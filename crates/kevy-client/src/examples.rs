//! Macros that expand one line of code into a complete doc example, which is compiled with the doc tests.

/// Builds a doc example that uses a value of one of this crate's types. The hidden function is `async`, so that the
/// code may `.await`.
macro_rules! example {
    ($name:ident: $type:expr, $($code:expr),+) => {
        concat!(
            "\n```no_run\n# async fn example(mut ", stringify!($name), ": kevy_client::", $type,
            ") -> kevy_client::KevyResult<()> {\n", $($code,)+ "\n# Ok(())\n# }\n```\n"
        )
    };
}

/// Builds a doc example that needs no server, and so runs with the doc tests.
macro_rules! run_example {
    ($($code:expr),+) => {
        concat!(
            "\n```\n# use kevy_client::*;\n# use kevy_client::protocol::*;\n# use std::time::Duration;\n",
            $($code,)+ "\n# Ok::<(), KevyError>(())\n```\n"
        )
    };
}

pub(crate) use {example, run_example};

//! The Debian package, unpacked.

use kevy_tests::binary::{kevy, repository};
use kevy_tests::clients::succeed;
use std::fs;
use std::process::Command;

#[test]
fn the_package_holds_a_server_that_accepts_its_configuration_and_a_manual() {
    let directory = tempfile::tempdir().unwrap();
    let script = "\"$0\" \"$1\" . && dpkg-deb -x kevy_*.deb root && cd root && usr/bin/kevy check-config etc/kevy/kevy.toml \
                  && zcat usr/share/man/man1/kevy.1.gz usr/share/man/man1/kevy-top.1.gz usr/share/doc/kevy/third-party-licenses.gz \
                  && . usr/share/bash-completion/completions/kevy \
                  && COMP_WORDS=(kevy --metr) && COMP_CWORD=1 && _kevy kevy --metr kevy && echo \"completed ${COMPREPLY[*]}\"";
    let mut command = Command::new("bash");
    command.args(["-c", script]).current_dir(directory.path());
    command.arg(repository().join("packaging/deb")).arg(kevy());
    // At the default level, a busy machine does not compress a debug binary before the test's timeout.
    command.env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    let output = succeed(command);
    for words in [
        "port = 6004",
        ".TH kevy 1",
        r"\-\-interval",
        "completed --metrics-listen",
        "Lua.org, PUC-Rio",
        "======== glommio",
        "-------- liburing/LICENSE",
    ] {
        assert!(output.contains(words), "{words}: {output}");
    }
    let unit = fs::read_to_string(
        directory
            .path()
            .join("root/lib/systemd/system/kevy.service"),
    )
    .unwrap();
    assert!(
        unit.starts_with("[Unit]")
            && unit.contains("ExecStart=/usr/bin/kevy --config /etc/kevy/kevy.toml")
    );
}

//! Black-box tests of error messages, source precedence and checks across settings.

use super::super::fault::Fault;
use super::super::{ConfigFile, Inputs, ReplicationRole, Settings};

fn file(text: &str) -> Inputs {
    let (name, text) = ("kevy.toml".into(), text.into());
    Inputs {
        file: Some(ConfigFile { name, text }),
        ..Inputs::default()
    }
}

fn environment(pairs: &[(&str, &str)]) -> Inputs {
    let owned = |(name, value): &(&str, &str)| ((*name).to_string(), (*value).to_string());
    Inputs {
        environment: pairs.iter().map(owned).collect(),
        ..Inputs::default()
    }
}

fn flags(pairs: &[(&'static str, &str)]) -> Inputs {
    let owned = |(flag, value): &(&'static str, &str)| (*flag, (*value).to_string());
    Inputs {
        flags: pairs.iter().map(owned).collect(),
        ..Inputs::default()
    }
}

/// Resolved on a machine with 4 usable cores.
fn resolved(inputs: &Inputs) -> Settings {
    Settings::resolve(inputs, 4).unwrap()
}

fn faults(inputs: &Inputs) -> Vec<String> {
    let faults = Settings::resolve(inputs, 4).expect_err("a fault");
    faults.iter().map(ToString::to_string).collect()
}

#[test]
fn nothing_set_gives_the_defaults_with_a_thread_per_core() {
    let mut expected = Settings::default();
    expected.server.threads = 4;
    assert_eq!(resolved(&Inputs::default()), expected);
    let no_core_known = Settings::resolve(&Inputs::default(), 0).unwrap();
    assert_eq!(no_core_known.server.threads, 1);
    assert_eq!(expected.accepting_shards(), 4);
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let mut inputs = file("[server]\nport = 1001\nthreads = 2\nhz = 20");
    assert_eq!(resolved(&inputs).server.port, 1001);
    inputs.environment = environment(&[("KEVY_PORT", "1002"), ("KEVY_THREADS", "3")]).environment;
    assert_eq!(resolved(&inputs).server.port, 1002);
    inputs.flags = flags(&[("--port", "1003")]).flags;
    let server = resolved(&inputs).server;
    assert_eq!((server.port, server.threads, server.hz), (1003, 3, 20));
}

#[test]
fn the_accept_shards_setting_is_read_from_the_file_the_environment_or_a_flag() {
    for inputs in [
        file("[server]\naccept_shards = 3"),
        environment(&[("KEVY_ACCEPT_SHARDS", "3")]),
        flags(&[("--accept-shards", "3")]),
    ] {
        assert_eq!(resolved(&inputs).accepting_shards(), 3);
    }
}

#[test]
fn every_value_type_is_parsed_from_toml() {
    let settings = resolved(&file(
        r#"
        [server]
        bind = ["127.0.0.1", "::1"]
        unixsocket = "/run/kevy.sock"
        unixsocketperm = 770
        maxmemory = 1048576
        proto_max_bulk_len = "64mb"
        client_output_buffer_limit = "pubsub 1mb 1k 5"
        maxmemory_policy = "allkeys-lfu"
        logformat = "json"
        tcp_backlog = 1_024
        [cluster]
        enabled = true
        port_base = 7000
        announce_host = "kevy.example"
        [persistence]
        aof = false
        "#,
    ));
    let server = &settings.server;
    assert_eq!(server.bind.len(), 2);
    assert_eq!(server.unixsocket.as_deref(), Some("/run/kevy.sock"));
    assert_eq!(server.unixsocketperm, 0o770);
    assert_eq!((server.maxmemory, server.tcp_backlog), (1 << 20, 1024));
    assert_eq!(server.proto_max_bulk_len, 64 << 20);
    assert_eq!(server.maxmemory_policy.name(), "allkeys-lfu");
    assert_eq!(server.client_output_buffer_limit.pubsub.soft_bytes, 1000);
    assert!(settings.cluster.enabled);
    assert_eq!(
        (settings.port_base(), settings.announce_port_base()),
        (7000, 7000)
    );
    let same_mode = resolved(&file("[server]\nunixsocketperm = 0o770"));
    assert_eq!(same_mode.server.unixsocketperm, 0o770);
}

#[test]
fn boolean_environment_variables_accept_the_usual_spellings() {
    for (word, on) in [
        ("1", true),
        ("yes", true),
        ("TRUE", true),
        ("0", false),
        ("off", false),
        ("", false),
    ] {
        let settings = resolved(&environment(&[("KEVY_CLUSTER", word)]));
        assert_eq!(settings.cluster.enabled, on, "{word}");
    }
}

const FILE_FAULTS: [(&str, &str); 15] = [
    (
        "[server]\nprot = 1",
        "2: unknown key [server] prot; did you mean port?",
    ),
    (
        "[server]\n\ntcp-keepalive = 1",
        "3: unknown key [server] tcp-keepalive; did you mean tcp_keepalive?",
    ),
    (
        "[cluster]\nport = 1",
        "2: unknown key [cluster] port; port belongs below [server]",
    ),
    (
        "[persistence]\ncolour = 1",
        "2: unknown key [persistence] colour; the keys of [persistence] are aof, appendfsync, auto_aof_rewrite_percentage, auto_aof_rewrite_min_size, save, dbfilename, aof_load_truncated, aof_load_corrupt_tail_max_size, stop_writes_on_bgsave_error, scrub_rate, history_seconds, history_max_size, history_pinned, changes",
    ),
    (
        "[srever]\nport = 1",
        "1: unknown section [srever]; did you mean [server]?",
    ),
    (
        "[colours]",
        "1: unknown section [colours]; the sections are [server], [encoding], [monitoring], [cluster], [persistence], [replication], [metrics]",
    ),
    (
        "port = 1",
        "1: port is outside any section; write it below [server]",
    ),
    (
        "[server]\nport = 0",
        "2: port 0 turns TCP off, which only a standalone server with a unixsocket can do; give a port from 1 to 65535",
    ),
    (
        "[server]\nport = \"6004\"",
        "2: [server] port cannot be a string; give an integer from 0 to 65535",
    ),
    (
        "[cluster]\nenabled = 1",
        "2: [cluster] enabled cannot be an integer; give true or false",
    ),
    (
        "[server]\nmaxmemory = 1.5",
        "2: [server] maxmemory cannot be a float; give bytes, a size such as 64mb or 1gb",
    ),
    (
        "[server]\nbind = \"foo\"",
        "2: [server] bind cannot be \"foo\": not an IP address; \
         give IP addresses of this machine, localhost, * or ::*",
    ),
    (
        "[server]\nproto_max_bulk_len = \"1k\"",
        "2: [server] proto_max_bulk_len cannot be \"1k\"; \
         give bytes, a size such as 64mb or 1gb, at least 1mb",
    ),
    (
        "[server]\nloglevel = \"info\"",
        "2: [server] loglevel cannot be \"info\"; give one of debug, verbose, notice, warning, nothing",
    ),
    (
        "[persistence]\nappendfsync = \"sometimes\"",
        "2: [persistence] appendfsync cannot be \"sometimes\"; give one of always, everysec, no",
    ),
];

#[test]
fn a_config_file_error_gives_the_line_number_and_advice() {
    for (text, line) in FILE_FAULTS {
        assert_eq!(faults(&file(text)), [format!("kevy.toml:{line}")], "{text}");
    }
}

#[test]
fn a_toml_list_element_or_section_of_the_wrong_type_gives_one_error() {
    assert_eq!(faults(&file("[server]\nbind = [1]")).len(), 1);
    assert_eq!(faults(&file("server = 1")).len(), 1);
    assert_eq!(faults(&file("[[server]]\nport = 1")).len(), 1);
    assert_eq!(faults(&file("[server.port]\nx = 1")).len(), 1);
}

#[test]
fn broken_toml_is_reported_once_per_line_and_hides_no_other_fault() {
    let lines = faults(&file("[server]\nport = = 3\nhzz = 5\nmaxclients 7\n"));
    let starts: Vec<&str> = lines.iter().map(|line| &line[..13]).collect();
    assert_eq!(
        starts,
        ["kevy.toml:2: ", "kevy.toml:3: ", "kevy.toml:4: "],
        "{lines:#?}"
    );
    let twice = faults(&file("[server]\nport = 1\nport = 2"));
    assert!(
        twice[0].starts_with("kevy.toml:3: not TOML: duplicate key"),
        "{twice:?}"
    );
}

#[test]
fn errors_from_the_file_environment_and_flags_are_reported_together() {
    let mut inputs = file("[server]\nport = 70000\nmaxclient = 5");
    inputs.environment = environment(&[("KEVY_PROT", "1"), ("KEVY_THREADS", "many")]).environment;
    inputs.flags = flags(&[("--port", "1003"), ("--maxclients", "all")]).flags;
    assert_eq!(
        faults(&inputs),
        [
            "kevy.toml:2: [server] port cannot be \"70000\"; give an integer from 0 to 65535",
            "kevy.toml:3: unknown key [server] maxclient; did you mean maxclients?",
            "KEVY_THREADS: [server] threads cannot be \"many\"; give an integer from 0 to 1024",
            "--maxclients: [server] maxclients cannot be \"all\"; give an integer from 1 to 4294967295",
        ]
    );
}

#[test]
fn accept_shards_must_not_exceed_threads() {
    assert_eq!(
        faults(&flags(&[("--accept-shards", "5")])),
        [
            "--accept-shards: [server] accept_shards = 5 is more than the 4 threads; \
          give an integer from 1 to 4, or more threads"
        ]
    );
    assert_eq!(
        faults(&flags(&[("--accept-shards", "0")])),
        ["--accept-shards: [server] accept_shards cannot be \"0\"; \
          give an integer from 1 to the number of threads"]
    );
    let all = flags(&[("--threads", "10"), ("--accept-shards", "10")]);
    assert_eq!(resolved(&all).accepting_shards(), 10);
}

#[test]
fn an_invalid_thread_count_causes_no_second_error_about_accept_shards() {
    let inputs = flags(&[("--threads", "x"), ("--accept-shards", "9")]);
    assert_eq!(faults(&inputs).len(), 1);
}

#[test]
fn cluster_ports_must_be_in_range_and_not_overlap_the_main_port() {
    let cluster = |text: &str| {
        file(&format!(
            "[server]\nport = 7003\n[cluster]\nenabled = true\n{text}"
        ))
    };
    assert_eq!(resolved(&cluster("")).port_base(), 7003);
    assert_eq!(
        faults(&cluster("port_base = 7000")),
        [
            "kevy.toml:5: port 7003 would be shard 2's too, as [cluster] port_base is 7000; \
          move port or port_base: the shards take 7001 to 7004"
        ]
    );
    assert_eq!(
        faults(&cluster("port_base = 65534")),
        [
            "kevy.toml:5: [cluster] port_base = 65534 puts the last of 4 shards on port 65538; \
          give a base of at most 65531, or fewer threads"
        ]
    );
    assert_eq!(faults(&cluster("announce_port_base = 65532")).len(), 1);
    let last = resolved(&cluster("announce_port_base = 65531"));
    assert_eq!(last.announce_port_base(), 65531);
}

#[test]
fn the_replication_section_is_parsed_for_the_primary_and_replica_roles() {
    let primary = resolved(&file("[replication]\nrole = \"primary\"")).replication;
    assert_eq!(primary.role, ReplicationRole::Primary);
    let settings = resolved(&file(
        "[server]\nport = 7000\n[replication]\nrole = 'replica'\nupstream = 'kevy.example:17000'\n\
         replication_buffer_size = '1gb'\nmin_replicas_to_write = 1",
    ));
    let replica = &settings.replication;
    assert_eq!(replica.role, ReplicationRole::Replica);
    assert_eq!(replica.upstream.as_deref(), Some("kevy.example:17000"));
    assert_eq!(replica.replication_buffer_size, 1 << 30);
    assert_eq!(replica.min_replicas_to_write, Some(1));
    assert!(replica.replica_read_only);
    assert_eq!(settings.replication_port_base(), 17_000);
}

const REPLICATION_FAULTS: [(&str, &str); 12] = [
    (
        "replica_read_only = false",
        "2: [replication] replica_read_only = false: kevy's replicas are always read-only; give true",
    ),
    (
        "role = 'replica'",
        "2: [replication] role = \"replica\" with no upstream; \
         give upstream = \"host:port\" of the primary",
    ),
    (
        "upstream = 'a:1'",
        "2: [replication] role = \"standalone\" with an upstream; \
         remove upstream, or give role = \"replica\"",
    ),
    (
        "role = 'primary'\nupstream = 'a:1'",
        "3: [replication] role = \"primary\" with an upstream; \
         remove upstream, or give role = \"replica\"",
    ),
    (
        "role = 'replica'\nupstream = 'a'",
        "3: [replication] upstream cannot be \"a\": not host:port; give host:port, \
         the port being listen_port_base of the primary, or redis://host:port with the port of its clients; only if role is replica",
    ),
    (
        "role = 'primary'\n[persistence]\naof = false",
        "2: [replication] role = \"primary\" needs the log, which [persistence] aof switches off; \
         switch aof on",
    ),
    (
        "role = 'primary'\nlisten_port_base = 65533",
        "3: [replication] listen_port_base = 65533 puts the last shard on port 65536; \
         give another listen_port_base: the shards take 65533 to 65536",
    ),
    (
        "role = 'primary'\nlisten_port_base = 70000",
        "3: [replication] listen_port_base cannot be \"70000\"; give an integer from 0 to 65535",
    ),
    (
        "role = 'primary'\nlisten_port_base = 6001",
        "3: [replication] listen_port_base = 6001 takes port 6004 from the clients; \
         give another listen_port_base: the shards take 6001 to 6004",
    ),
    (
        "role = 'primary'\n[server]\nport = 60000",
        "4: [replication] listen_port_base = 70000 puts the last shard on port 70003; \
         give another listen_port_base: the shards take 70000 to 70003",
    ),
    (
        "role = 'primary'\nlisten_port_base = 6008\n[cluster]\nenabled = true",
        "3: [replication] listen_port_base = 6008 takes ports from [cluster], which has 6005 to 6008; \
         give another listen_port_base: the shards take 6008 to 6011",
    ),
    (
        "role = 'secondary'",
        "2: [replication] role cannot be \"secondary\"; give one of standalone, primary, replica",
    ),
];

#[test]
fn invalid_replication_settings_are_reported_with_their_line_number() {
    for (text, line) in REPLICATION_FAULTS {
        let text = format!("[replication]\n{text}");
        assert_eq!(
            faults(&file(&text)),
            [format!("kevy.toml:{line}")],
            "{text}"
        );
    }
    // Unused ports are not validated.
    resolved(&file("[server]\nport = 60000"));
    let beside = "[replication]\nrole = 'primary'\nlisten_port_base = 6005";
    assert_eq!(resolved(&file(beside)).replication_port_base(), 6005);
    let last = "[replication]\nrole = 'primary'\nlisten_port_base = 65532";
    assert_eq!(resolved(&file(last)).replication_port_base(), 65532);
}

#[test]
fn a_replica_may_have_a_port_that_leaves_no_room_for_the_default_replication_ports() {
    let text =
        "[server]\nport = 60000\n[replication]\nrole = 'replica'\nupstream = 'redis://a:6379'";
    assert!(resolved(&file(text)).has_optional_replication_ports());
}

#[test]
fn misspelled_variables_warn_but_kubernetes_and_test_variables_do_not() {
    let quiet = environment(&[
        ("PATH", "/bin"),
        ("KEVY_CONFIG", "kevy.toml"),
        ("KEVY_TEST_BINARY", "x"),
        ("KEVY_BLESS", "1"),
        ("KEVY_SERVICE_HOST", "10.0.0.1"),
        ("KEVY_SERVICE_PORT", "6004"),
        ("KEVY_PORT", "tcp://10.0.0.1:6004"),
        ("KEVY_PORT_6004_TCP_ADDR", "10.0.0.1"),
    ]);
    assert_eq!(resolved(&quiet), resolved(&Inputs::default()));
    let unknown = environment(&[
        ("KEVY_PROT", "1"),
        ("KEVY_CLUSTER_SENTINEL_PORT", "tcp://10.0.0.1:1"),
    ]);
    let started = crate::Configuration::resolve(&unknown, 4, &|_| Err(String::new())).unwrap();
    let warnings: Vec<String> = started.warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        warnings,
        ["KEVY_PROT: unknown environment variable; did you mean KEVY_PORT?"]
    );
}

#[test]
fn aof_is_on_unless_a_flag_or_variable_turns_it_off() {
    assert!(resolved(&flags(&[])).persistence.aof);
    assert!(!resolved(&flags(&[("--no-aof", "false")])).persistence.aof);
    assert!(!resolved(&environment(&[("KEVY_AOF", "0")])).persistence.aof);
}

#[test]
fn random_input_gives_one_line_errors_and_never_panics() {
    let pieces = [
        "[server]", "port", "=", "\n", "\"", "[", "]", "{", "}", "0o9", "\u{e9}", "\u{0}", "'''",
        ".", "bind", "1",
    ];
    let mut state = 1u64;
    for _ in 0..2000 {
        let mut text = String::new();
        for _ in 0..12 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            text.push_str(pieces[(state >> 60) as usize]);
        }
        let faults = Settings::resolve(&file(&text), 4).err().unwrap_or_default();
        let one_line = |fault: &Fault| !fault.to_string().contains('\n');
        assert!(faults.iter().all(one_line), "{text:?}");
    }
}

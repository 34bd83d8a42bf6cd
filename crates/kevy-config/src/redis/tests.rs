use super::*;
use crate::{AppendFsync, ConfigFile, Configuration, Inputs, SavePoint, Settings};
use crate::{Directive, rows};

fn file(name: &str, text: &str) -> ConfigFile {
    let (name, text) = (name.into(), text.into());
    ConfigFile { name, text }
}

/// `other.conf` sets `hz`, and `loop.conf` includes itself twice.
fn resolve(inputs: &Inputs) -> Result<Configuration, Vec<String>> {
    let include = |path: &str| match path {
        "other.conf" => Ok(vec![file(path, "hz 50\nsave 5 6")]),
        "loop.conf" => Ok(vec![file(path, &"include loop.conf\n".repeat(2))]),
        _ => Err("no such file".into()),
    };
    Configuration::resolve(inputs, 4, &include)
        .map_err(|faults| faults.iter().map(ToString::to_string).collect())
}

fn named(name: &str, text: &str) -> Inputs {
    Inputs {
        file: Some(file(name, text)),
        ..Inputs::default()
    }
}

fn read(text: &str) -> Configuration {
    resolve(&named("redis.conf", text)).unwrap()
}

fn faults(text: &str) -> Vec<String> {
    resolve(&named("redis.conf", text)).unwrap_err()
}

fn warnings(text: &str) -> Vec<String> {
    read(text)
        .warnings
        .iter()
        .map(ToString::to_string)
        .collect()
}

#[test]
fn an_empty_redis_conf_gets_the_defaults_of_redis_except_for_persistence() {
    let settings = read("# nothing").settings;
    assert_eq!((settings.server.port, &*settings.server.dir), (6379, "."));
    assert!(settings.persistence.aof && !settings.reachable_from_outside());
    assert_eq!(settings.persistence.save, []);
    assert_eq!(read("appendonly yes").settings.persistence.save.len(), 3);
}

#[test]
fn a_rewrite_names_both_settings_of_persistence_once_one_changes() {
    let text = "port 7000\n";
    for (change, added) in [
        (["hz", "20"], "hz 20\n"),
        (["save", "60 1"], "appendonly yes\nsave 60 1\n"),
        (
            ["appendonly", "no"],
            "appendonly no\nsave 3600 1 300 100 60 10000\n",
        ),
        (["save", ""], ""),
    ] {
        let mut settings = read(text).settings;
        settings.config_set(&change.map(str::as_bytes)).unwrap();
        assert_eq!(settings.rewritten(text).unwrap(), format!("{text}{added}"));
    }
}

#[test]
fn appendonly_no_implies_the_save_points_of_redis_unless_save_is_set() {
    let points = |flags: &[(&'static str, &str)], variable: &str| {
        let inputs = Inputs {
            flags: (flags.iter().map(|(flag, value)| (*flag, (*value).into()))).collect(),
            environment: vec![(variable.into(), "no".into())],
            file: None,
        };
        resolve(&inputs).unwrap().settings.persistence.save.len()
    };
    assert_eq!(points(&[("appendonly", "no")], "OTHER"), 3);
    assert_eq!(points(&[], "KEVY_APPENDONLY"), 3);
    assert_eq!(points(&[("save", "5 5")], "KEVY_APPENDONLY"), 1);
    assert_eq!(points(&[("save", "")], "KEVY_APPENDONLY"), 0);
    assert_eq!(points(&[("--no-aof", "false")], "KEVY_APPENDONLY"), 0);
    assert_eq!(points(&[("appendonly", "yes")], "KEVY_APPENDONLY"), 0);
    assert_eq!(points(&[], "KEVY_AOF"), 0);
}

#[test]
fn switching_the_log_off_implies_the_save_points_of_redis_unless_save_is_set() {
    for (text, change, points) in [
        ("port 1", &["appendonly", "no"][..], 3),
        ("port 1", &["appendonly", "no", "save", ""], 0),
        ("appendonly yes\nsave ''", &["appendonly", "no"], 0),
        ("appendonly yes\nsave 5 5", &["appendonly", "no"], 1),
    ] {
        let mut settings = read(text).settings;
        let words: Vec<_> = change.iter().map(|word| word.as_bytes()).collect();
        settings.config_set(&words).unwrap();
        assert_eq!(settings.persistence.save.len(), points, "{text} {change:?}");
    }
}

#[test]
fn the_file_format_is_detected_from_the_first_setting() {
    for (name, text, is_redis) in [
        ("kevy.conf", "# port 1\n[server]\nport = 1", false),
        ("kevy.conf", "server . port = 1", false),
        ("kevy.conf", "server = { port = 1 }", false),
        ("kevy.conf", "", false),
        ("a.toml", "port 1", false),
        ("6379", "\n  PORT\t1", true),
        ("a.conf", "dir ./", true),
    ] {
        assert_eq!(is_redis_conf(&file(name, text)), is_redis, "{name}: {text}");
    }
}

#[test]
fn lines_are_read_as_redis_reads_them() {
    let resolved = read(
        "MaxMemory 1gb\r\n  dir \"/a b\\x21\"\nappendfsync 'always'\nsave 1 2\ninclude other.conf\nsave 3 4\n\
         min-replicas-max-lag 3\nbind 127.0.0.1 -::1\nshutdown-timeout 0\nslaveof ::1 7000",
    );
    let Settings {
        server,
        persistence,
        replication,
        ..
    } = &resolved.settings;
    assert_eq!(
        (server.maxmemory, &*server.dir, server.hz),
        (1 << 30, "/a b!", 50)
    );
    assert_eq!(persistence.appendfsync, Some(AppendFsync::Always));
    let point = |(seconds, changes)| SavePoint { seconds, changes };
    assert_eq!(persistence.save, [(1, 2), (5, 6), (3, 4)].map(point));
    assert_eq!(replication.min_replicas_max_lag_ms, 3000);
    assert_eq!(replication.role, ReplicationRole::Replica);
    assert_eq!(replication.upstream.as_deref(), Some("redis://[::1]:7000"));
    assert_eq!(
        resolved.settings.server.optional_addresses,
        server.bind[1..]
    );
    assert_eq!(resolved.settings.server.shutdown_timeout, 0);
}

#[test]
fn a_redis_conf_converted_to_toml_gives_the_same_settings() {
    let first =
        read("bind 127.0.0.1 -::1\ndbfilename 'a \"b\"'\nshutdown-timeout 3\nreplicaof h 1");
    let text = first.to_toml();
    assert!(text.contains("\n# threads = 0\n"), "{text}");
    let mut second = resolve(&named("kevy.toml", &text)).unwrap().settings;
    // Only a `redis.conf` implies that Redis would not have loaded an append-only file.
    assert_eq!(second.launch.redis_file, RedisFileChoice::Newer);
    second.launch.redis_file = RedisFileChoice::NewerOrNone;
    second.ignored = first.settings.ignored.clone();
    assert_eq!(second, first.settings);
}

#[test]
fn rewriting_changed_save_points_leaves_appendonly_unchanged() {
    let text = "appendonly no\nsave 60 1\n";
    let mut settings = read(text).settings;
    settings.persistence.save[0].seconds = 10;
    assert_eq!(
        settings.rewritten(text).unwrap(),
        "appendonly no\nsave 10 1\n"
    );
}

#[test]
fn aof_is_enabled_by_silence_by_appendonly_yes_or_for_a_primary_with_save_points() {
    for (text, is_logged) in [
        ("port 7000", true),
        ("appendonly no", false),
        ("save \"\"\nsave 60 1", false),
        ("appendonly no\nreplication-role primary", true),
        ("save 60 1\nsave \"\"", false),
        ("save ''\nappendonly yes", true),
    ] {
        assert_eq!(read(text).settings.persistence.aof, is_logged, "{text}");
    }
    let mut inputs = named("redis.conf", "appendonly no");
    inputs.flags.push(("--no-aof", "false".into()));
    assert!(!resolve(&inputs).unwrap().settings.persistence.aof);
}

#[test]
fn redis_conf_selects_the_same_rdb_and_aof_files_to_import_as_redis_would_load() {
    assert_eq!(
        read("dbfilename a.rdb\nappendonly no")
            .settings
            .persistence
            .redis_files,
        ["a.rdb"]
    );
    let files = read("appendonly yes\nappenddirname d")
        .settings
        .persistence
        .redis_files;
    assert_eq!(files, ["d", "appendonly.aof", "dump.rdb"]);
}

#[test]
fn only_a_configuration_that_names_appendonly_decides_between_the_files_of_redis() {
    for (text, choice) in [
        ("appendonly yes", RedisFileChoice::First),
        ("appendonly no", RedisFileChoice::First),
        ("save 60 1", RedisFileChoice::NewerOrNone),
        ("port 7000", RedisFileChoice::NewerOrNone),
    ] {
        assert_eq!(read(text).settings.launch.redis_file, choice, "{text}");
    }
}

#[test]
fn protective_directives_under_other_names_are_honoured() {
    let text = "min-slaves-max-lag 3\ncluster-replica-no-failover yes\nreplica-priority 100\nslave-serve-stale-data no";
    let replication = read(text).settings.replication;
    assert_eq!(replication.min_replicas_max_lag_ms, 3000);
    assert_eq!(replication.replica_priority, Some(0));
    assert!(!replication.replica_serve_stale_data);
    let text = "cluster-slave-no-failover yes\ncluster-replica-no-failover no";
    assert_eq!(read(text).settings.replication.replica_priority, None);
}

#[test]
fn a_protection_that_kevy_lacks_refuses_the_start_only_if_it_is_turned_on() {
    for (name, harmless) in UNSUPPORTED.map(|it| (it.name, it.value)) {
        assert!(warnings(&format!("appendonly yes\n{name} \"{harmless}\"")).is_empty());
        let other = if harmless == "yes" { "no" } else { "yes" };
        let text = format!("{name} {other}");
        assert!(resolve(&named("redis.conf", &text)).is_err(), "{text}");
    }
    let member = "cluster-peers a@127.0.0.1:7001\ncluster-node-id a\nappendonly yes";
    assert!(resolve(&named("redis.conf", member)).is_ok());
    assert!(
        resolve(&named(
            "redis.conf",
            &format!("{member}\nreplica-announced no")
        ))
        .is_err()
    );
}

#[test]
fn ignored_directives_give_one_warning() {
    assert_eq!(
        warnings(
            "appendonly yes\nsupervised no\nio-threads 4\nsupervised upstart\nio-threads 2\nmasterauth secret\nsearch-workers 2"
        ),
        [
            "redis.conf:3: from here on, directives that kevy does not have are ignored: io-threads, supervised, search-workers; remove them to silence this warning"
        ]
    );
}

#[test]
fn unsupported_security_directives_refuse_the_start_without_showing_the_secret() {
    for line in [
        "requirepass secret",
        "user default on >secret ~* &* +@all",
        "user default on nopass ~secret* &* +@all",
        "user default on nopass",
        "user secret on nopass ~* &* +@all",
        "aclfile /secret",
        "tls-port 6380",
        "tls-key-file-pass secret",
        "rename-command CONFIG secret",
    ] {
        let [fault] = &faults(line)[..] else {
            panic!("{line}")
        };
        assert!(
            fault.contains("promises a protection") && !fault.contains("secret"),
            "{fault}"
        );
    }
    let open = "appendonly yes\nrequirepass ''\ntls-port 0\nuser default on nopass sanitize-payload ~* &* +@all";
    assert_eq!(warnings(open), [""; 0]);
}

#[test]
fn protected_mode_never_accepts_clients_that_redis_would_refuse() {
    assert!(faults("bind 0.0.0.0")[0].contains("protected-mode admits only local clients"));
    assert!(
        read("bind 10.0.0.1\nprotected-mode no")
            .settings
            .reachable_from_outside()
    );
    let open = read("protected-mode no");
    assert!(
        open.settings
            .server
            .bind
            .iter()
            .all(std::net::IpAddr::is_unspecified)
    );
    assert_eq!(open.settings.server.optional_addresses.len(), 1);
    assert!(
        !read("bind ::1\nprotected-mode no")
            .settings
            .reachable_from_outside()
    );
}

#[test]
fn every_bad_line_is_reported_with_its_file_and_line_number() {
    let found = faults(
        "hz 10\nmaxmemroy 1gb\nport 1 2\ndir \"open\nreplicaof h\ninclude none\ndbfilename ../a\ninclude loop.conf",
    );
    let expected = [
        "redis.conf:2: unknown directive maxmemroy; did you mean maxmemory?",
        "redis.conf:3: wrong number of arguments for port;",
        "redis.conf:4: the line has unbalanced quotes",
        "redis.conf:5: replicaof cannot be \"h\";",
        "redis.conf:6: cannot include \"none\": no such file;",
        "redis.conf:7: dbfilename cannot be",
        "loop.conf:1: more than 64 files are included;",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn parsing_stops_after_too_many_errors() {
    let found = faults(&"nonsense 1\n".repeat(1000));
    assert_eq!(found.len(), 51);
    assert!(found[50].starts_with("redis.conf:51: not read from here on"));
}

#[test]
fn every_setting_is_accepted_as_a_flag_and_as_an_environment_variable() {
    let defaults = resolve(&Inputs::default()).unwrap();
    for row in rows().filter(|row| row.default_toml().is_some()) {
        for name in row.names() {
            let value = row.redis_text(&defaults.settings, name);
            let inputs = Inputs {
                environment: vec![(crate::sources::variable(name), value.clone())],
                flags: vec![(name, value)],
                file: None,
            };
            let mut resolved = resolve(&inputs).unwrap();
            // An empty `save` without `appendonly` warns that the log is still on.
            assert_eq!(
                resolved.warnings.drain(..).len(),
                usize::from(name == "save")
            );
            let declines_saves = std::mem::take(&mut resolved.settings.launch.declines_saves);
            assert_eq!(declines_saves, name == "save");
            let choice = std::mem::take(&mut resolved.settings.launch.redis_file);
            assert_eq!(choice == RedisFileChoice::First, name == "appendonly");
            let has_default_dir = std::mem::replace(&mut resolved.has_default_dir, true);
            assert_eq!(has_default_dir, name != "dir");
            assert_eq!(resolved, defaults, "{name}");
        }
    }
    let inputs = Inputs {
        environment: vec![("KEVY_APPENDFSYNC".into(), "no".into())],
        flags: vec![("appendonly", "no".into())],
        file: None,
    };
    let persistence = resolve(&inputs).unwrap().settings.persistence;
    assert_eq!(
        (persistence.aof, persistence.fsync()),
        (false, AppendFsync::No)
    );
}

#[test]
fn no_redis_conf_directive_is_listed_as_both_supported_and_ignored() {
    let mut names: Vec<&str> = rows()
        .flat_map(Directive::names)
        .chain(other_names())
        .collect();
    names.sort_unstable();
    assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
}

#[test]
fn single_source_is_ignored_with_a_warning() {
    let expected = read("[replication]\n").settings;
    let ignored = read("[replication]\nsingle_source = true\n");
    assert_eq!(ignored.settings, expected);
    let warning = ignored.warnings[0].to_string();
    assert!(
        warning.contains("ignored: replication-single-source"),
        "{warning}"
    );
}

#[test]
fn a_rewritten_file_keeps_its_comments_and_parses_to_the_current_settings() {
    let text = "# cache\nsave 1 2\nlogfile x\nsave 3 4\nreplicaof h 1\nlua-time-limit 7\n";
    let mut settings = read(text).settings;
    settings.persistence.save.clear();
    settings.server.busy_reply_threshold = 8;
    settings.server.dir = "/a \"b\"".into();
    (settings.replication.role, settings.replication.upstream) = (ReplicationRole::Primary, None);
    assert_eq!(
        settings.rewritten(text).unwrap(),
        "# cache\nsave \"\"\nlogfile x\n#@kevy replication-role primary\nbusy-reply-threshold 8\n\
         dir \"/a \\\"b\\\"\"\nappendonly yes\n"
    );
    assert!(
        settings
            .rewritten("include other.conf")
            .unwrap_err()
            .contains("includes others")
    );
}

#[test]
fn lines_may_end_with_a_carriage_return_alone() {
    for name in ["redis.conf", "my.cfg"] {
        let all = resolve(&named(name, "# old\rhz 30\rport 7\r")).unwrap();
        assert_eq!((all.settings.server.hz, all.settings.server.port), (30, 7));
    }
}

#[test]
fn directives_that_turn_acl_and_tls_off_are_accepted() {
    let text = "user default on nopass sanitize-payload ~* &* alldbs +@all\nunixsocket s\nunixsocket \"\"\ntls-replication no\ntls-cluster no";
    assert_eq!(read(text).settings.server.unixsocket, None);
    assert_eq!(faults("tls-replication yes").len(), 1);
}

#[test]
fn a_file_is_not_rewritten_if_an_include_flag_is_given() {
    let inputs = Inputs {
        flags: vec![(INCLUDE, "more.conf".into())],
        ..named("redis.conf", "save 20 2")
    };
    let all = Configuration::resolve(&inputs, 2, &|_| Ok(Vec::new())).unwrap();
    assert!(
        all.settings
            .rewritten("save 20 2")
            .unwrap_err()
            .contains("--include")
    );
}

#[test]
fn a_rewrite_writes_kevy_only_settings_as_lines_that_redis_treats_as_comments() {
    let old = "appendonly yes\n";
    for (setting, written) in [
        ("replicaof ::1 7", "replicaof ::1 7"),
        ("scrub-rate 5", "#@kevy scrub-rate 5"),
        (
            "set-max-listpack-value 5",
            "#@kevy set-max-listpack-value 5",
        ),
        ("replication-buffer-size 5", "repl-backlog-size 5"),
        ("min-replicas-max-lag-ms 2000", "min-replicas-max-lag 2"),
        (
            "min-replicas-max-lag-ms 1500",
            "min-replicas-max-lag 2\n#@kevy min-replicas-max-lag-ms 1500",
        ),
        (
            "maxmemory-policy allkeys-tinylfu",
            "maxmemory-policy allkeys-lfu\n#@kevy maxmemory-policy allkeys-tinylfu",
        ),
        (
            "replication-role replica\nreplication-upstream h:7",
            "#@kevy replication-role replica\n#@kevy replication-upstream h:7",
        ),
    ] {
        let wanted = read(&format!("{old}{setting}"));
        let new = wanted.settings.rewritten(old).unwrap();
        assert_eq!(new, format!("{old}{written}\n"));
        assert_eq!(wanted.settings.rewritten(&new).unwrap(), new);
        let restored = read(old).settings.rewritten(&new).unwrap();
        assert_eq!(read(&restored).settings, read(old).settings);
    }
}

#[test]
fn the_arguments_of_the_bloom_module_set_the_defaults_of_filters() {
    let inputs = named(
        "redis.conf",
        "loadmodule /lib/redisbloom.so error_rate 0.001 INITIAL_SIZE 400",
    );
    let configuration = Configuration::resolve(&inputs, 4, &|_| Ok(Vec::new()));
    let bloom = configuration.unwrap().settings.bloom;
    assert_eq!((bloom.error_rate, bloom.capacity), (0.001, 400));
}

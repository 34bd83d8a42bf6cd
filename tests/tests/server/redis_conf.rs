//! Starting with what a user of Redis has: a `redis.conf`, its flags, and clients that authenticate.

use kevy_tests::clients::tool;
use kevy_tests::connection::Connection;
use kevy_tests::ports::free_ports;
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec, run_kevy};
use std::process::Command;
use tempfile::TempDir;

#[test]
fn a_file_that_asks_only_for_snapshots_keeps_the_data_and_can_be_rewritten() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("redis.conf");
    let text = b"# Gr\xf6\xdfe\nbind 127.0.0.1 -::1\nprotected-mode yes\nio-threads 4\npidfile /nowhere/pid\nappendonly no\n";
    std::fs::write(&path, text).unwrap();
    let spec = Spec::threads(2).durable().arg(&path);
    let server = spec.clone().start();
    let mut client = server.connect();
    assert_eq!(client.run("SET k v"), Reply::ok());
    assert_eq!(
        client.run("CONFIG SET maxmemory 1gb repl-timeout 99"),
        Reply::ok()
    );
    assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
    assert!(
        std::fs::read(&path)
            .unwrap()
            .starts_with(b"# Gr\xf6\xdfe\n")
    );
    let rewritten = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
    assert!(rewritten.contains("\nrepl-timeout 99\n"), "{rewritten}");
    let (_, data) = server.stop(Signal::TERM);
    let server = spec.start_in(data);
    let mut client = server.connect();
    assert_eq!(client.run("GET k").text(), "v");
    assert_eq!(
        client.run("CONFIG GET repl-timeout").items()[1].text(),
        "99"
    );
    assert_eq!(
        client.run("CONFIG GET maxmemory").items()[1].text(),
        "1073741824"
    );
}

#[test]
fn check_config_converts_a_file_with_the_files_that_it_includes() {
    let files = [
        (
            "redis.conf",
            "bind 127.0.0.1 -::1\ninclude part?.conf\nio-threads 4\nappendonly yes",
        ),
        ("part1.conf", "hz 20\nmaxmemory 1gb"),
        ("part2.conf", "hz 30"),
    ];
    let converted = run_kevy(&["check-config", "redis.conf"], &files);
    for line in [
        "port = 6379",
        "hz = 30",
        "maxmemory = \"1gb\"",
        "bind = [\"127.0.0.1\", \"-::1\"]",
    ] {
        assert!(
            converted.stdout.lines().any(|found| found == line),
            "{line}: {converted:?}"
        );
    }
    assert_eq!(converted.stderr.lines().count(), 1, "{converted:?}");
    let again = run_kevy(&["check-config"], &[("kevy.toml", &converted.stdout)]);
    let without_threads = |text: &str| -> Vec<String> {
        let lines = text
            .lines()
            .filter(|line| !line.trim_start_matches("# ").starts_with("threads = "));
        lines.map(String::from).collect()
    };
    assert_eq!(
        without_threads(&again.stdout),
        without_threads(&converted.stdout)
    );
    assert_eq!(again.stderr, "");
}

#[test]
fn a_password_refuses_the_start() {
    for arguments in [&["redis.conf"][..], &["--requirepass", "secret"]] {
        let ended = run_kevy(arguments, &[("redis.conf", "requirepass secret")]);
        assert_eq!(ended.code, Some(2));
        assert!(
            ended.stderr.contains("kevy has no authentication") && !ended.stderr.contains("secret"),
            "{ended:?}"
        );
    }
}

#[test]
fn an_optional_address_that_the_machine_lacks_is_skipped() {
    // 192.0.2.0/24 is reserved for documentation.
    let flags = [
        "--bind",
        "127.0.0.1",
        "-192.0.2.1",
        "--Shutdown-Timeout",
        "3",
    ];
    let server = flags.into_iter().fold(Spec::threads(2), Spec::arg).start();
    let timeout = server.connect().run("CONFIG GET shutdown-timeout");
    assert_eq!(timeout.items()[1].text(), "3");
}

#[test]
fn authentication_is_answered_as_by_a_redis_without_a_password() {
    let (kevy, redis) = (Spec::threads(1).start(), Redis::start());
    let (mut kevy, mut redis) = (kevy.connect(), redis.connect());
    for line in [
        "AUTH x",
        "AUTH default x",
        "AUTH Default x",
        "AUTH a b c",
        "HELLO 2 AUTH other x",
        "HELLO 2 AUTH default",
    ] {
        assert_eq!(kevy.run(line), redis.run(line), "{line}");
    }
    assert_eq!(
        kevy.run("HELLO 2 AUTH default x SETNAME a").items()[0].text(),
        "server"
    );
    assert_eq!(kevy.run("CLIENT GETNAME").text(), "a");
}

#[test]
fn check_config_takes_settings_behind_it() {
    let files = [(
        "redis.conf",
        "appendonly yes\nloglevel nothing\nport 0\nunixsocket s",
    )];
    let converted = run_kevy(&["check-config", "redis.conf", "--hz", "30"], &files);
    for line in ["hz = 30", "loglevel = \"nothing\"", "port = 0"] {
        let mut lines = converted.stdout.lines();
        assert!(lines.any(|found| found == line), "{line}: {converted:?}");
    }
}

#[test]
fn flags_are_taken_in_the_forms_that_deployments_use() {
    let files = [("a.conf", "hz 30\nmaxclients 9"), ("b c.conf", "hz 40")];
    for (flags, lines) in [
        (
            &["--include", "a.conf", "--include", "b c.conf"][..],
            &["hz = 40", "maxclients = 9", "# aof = true"][..],
        ),
        (
            &["--maxmemory 1gb", "--save 60 1", "--unixsocket \"\""],
            &["maxmemory = \"1gb\"", "save = \"60 1\""],
        ),
        (
            &["a.conf", "--save", "--appendonly", "no"],
            &["# save = \"\"", "aof = false"],
        ),
        (
            &["--loglevel", "nothing", "--tls-replication", "no"],
            &["loglevel = \"nothing\""],
        ),
    ] {
        let converted = run_kevy(&[&["check-config"], flags].concat(), &files);
        for line in lines {
            assert!(
                converted.stdout.lines().any(|found| found == *line),
                "{line}: {converted:?}"
            );
        }
    }
    let warns = |flags: &[&str]| {
        run_kevy(&[&["check-config", "--save", ""], flags].concat(), &[])
            .stderr
            .contains("log is on")
    };
    assert_eq!(
        [&[][..], &["--appendonly", "yes"], &["--no-aof"]].map(warns),
        [true, false, false]
    );
}

#[test]
fn debug_is_refused_if_the_configuration_says_so() {
    for (permission, is_allowed) in [("no", false), ("local", true)] {
        let server = Spec::threads(2)
            .arg("--enable-debug-command")
            .arg(permission)
            .start();
        let mut client = server.connect();
        client.run("SET k v");
        for line in [
            "DEBUG SLEEP 0",
            "DEBUG OBJECT k",
            "DEBUG DIGEST",
            "DEBUG DIGEST-VALUE k",
            "DEBUG SDSLEN k",
        ] {
            let is_refused =
                matches!(client.run(line), Reply::Error(text) if text.contains("not allowed"));
            assert_eq!(is_refused, !is_allowed, "{line}");
        }
    }
}

#[test]
fn redis_starts_with_a_file_in_which_every_live_setting_and_the_role_were_rewritten() {
    let (source, directory) = (Redis::start(), TempDir::new().unwrap());
    let path = directory.path().join("redis.conf");
    std::fs::write(&path, "bind 127.0.0.1\nappendonly yes\n").unwrap();
    let server = Spec::threads(3).durable().arg(&path).start();
    let mut client = server.connect();
    let settings = client.run("CONFIG GET *");
    let mut changed = 0;
    for [name, value] in settings.items().as_chunks().0 {
        let (name, value) = (name.text(), value.text());
        let other = match (&*name, &*value) {
            ("appendonly", _) => continue,
            ("maxmemory-policy", _) => "allkeys-tinylfu".into(),
            // After one second, the server would close this client while a Redis starts.
            ("timeout", _) => "1000".into(),
            (_, "yes") => "no".into(),
            (_, "no") => "yes".into(),
            _ => value
                .parse()
                .map_or(value, |number: i64| (number + 1).to_string()),
        };
        changed += usize::from(client.ask(&["CONFIG", "SET", &name, &other]) == Reply::ok());
    }
    assert!(changed > 50, "{changed}");
    for (primary, role) in [
        (format!("127.0.0.1 {}", source.port()), "slave"),
        ("NO ONE".into(), "master"),
    ] {
        assert_eq!(client.run(&format!("REPLICAOF {primary}")), Reply::ok());
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
        let (ports, files) = (free_ports(1), TempDir::new().unwrap());
        let mut command = Command::new(tool("redis-server"));
        command
            .arg(&path)
            .args(["--port", &ports.first().to_string(), "--dir"])
            .arg(files.path());
        let mut redis = Process::spawn("redis", command, files.path());
        let found = poll(|| {
            assert!(redis.exited().is_none(), "{}", redis.words());
            Connection::connect(ports.first())
                .ok()?
                .try_ask(&["ROLE"])
                .ok()
        });
        assert_eq!(found.expect("Redis answers").items()[0].text(), role);
    }
}

#[test]
fn config_set_takes_each_setting_that_redis_changes_while_it_runs() {
    let (redis, kevy) = (Redis::start(), Spec::threads(2).start());
    let (mut redis, mut kevy) = (redis.connect(), kevy.connect());
    let all = redis.run("CONFIG GET *");
    for [name, value] in all.items().as_chunks().0 {
        let request = ["CONFIG", "SET", &name.text(), &value.text()];
        let is_refused = request[2] == "port" || request[2].starts_with("tls-");
        if !is_refused && redis.ask(&request) == Reply::ok() {
            assert_eq!(kevy.ask(&request), Reply::ok(), "{request:?}");
        }
    }
}

#[test]
fn a_configuration_is_read_from_standard_input_alone_or_after_a_file() {
    let directory = TempDir::new().unwrap();
    std::fs::write(directory.path().join("redis.conf"), "hz 20\ntimeout 7\n").unwrap();
    std::fs::write(directory.path().join("input"), "hz 30\nmaxclients 40\n").unwrap();
    for (arguments, expected) in [
        (
            &["-", "--maxclients", "50"][..],
            &["hz = 30", "port = 6379", "maxclients = 50"],
        ),
        (
            &["redis.conf", "--save", "9", "9", "-"],
            &["hz = 30", "timeout = 7", "maxclients = 40"],
        ),
    ] {
        let mut command = kevy_tests::server::bare_kevy();
        command
            .args(arguments)
            .arg("check-config")
            .current_dir(&directory);
        let input = std::fs::File::open(directory.path().join("input")).unwrap();
        let output = command.stdin(input).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            expected
                .iter()
                .all(|wanted| text.lines().any(|line| line == *wanted)),
            "{output:?}"
        );
    }
}

#[test]
fn the_files_of_a_redis_in_the_working_directory_are_used_unless_dir_is_given() {
    let redis = Redis::start();
    assert_eq!(redis.connect().run("SET k v"), Reply::ok());
    assert_eq!(redis.connect().run("SAVE"), Reply::ok());
    let directory = redis.stop();
    let home = directory.path().canonicalize().unwrap();
    for (flags, keys, dir) in [
        (&[][..], 1, home.clone()),
        (&["--dir", "./other"], 0, home.join("other")),
    ] {
        let (ports, files) = (free_ports(1), TempDir::new().unwrap());
        let mut command = kevy_tests::server::bare_kevy();
        command.args(["--threads", "1", "--port", &ports.first().to_string()]);
        command.args(flags).current_dir(&home);
        let _process = Process::spawn("kevy", command, files.path());
        let mut client = poll(|| Connection::connect(ports.first()).ok()).unwrap();
        assert!(poll(|| (client.run("DBSIZE") == Reply::Integer(keys)).then_some(())).is_some());
        let shown = client.run("CONFIG GET dir").items()[1].text();
        assert_eq!(Some(&*shown), dir.to_str());
    }
}

#[test]
fn a_save_creates_the_dump_beside_the_log_only_under_a_configuration_for_redis() {
    for (flags, creates) in [(&["--appendonly", "yes"][..], true), (&[], false)] {
        let spec = flags.iter().fold(Spec::threads(2).durable(), Spec::arg);
        let server = spec.start();
        assert_eq!(server.connect().run("SAVE"), Reply::ok());
        assert_eq!(server.directory().join("dump.rdb").exists(), creates);
    }
}

#[test]
fn a_disabled_command_is_unknown_to_clients_and_scripts() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("redis.conf");
    std::fs::write(
        &path,
        "rename-command FLUSHDB \"\"\nrename-command MIGRATE ''\n",
    )
    .unwrap();
    let spec = Spec::threads(2).arg(&path);
    let server = spec.arg("--rename-command").arg("FlushAll").arg("").start();
    let mut client = server.connect();
    assert_eq!(client.run("SET k v"), Reply::ok());
    for command in ["FLUSHDB", "flushall"] {
        assert!(
            client
                .run(command)
                .error()
                .starts_with("ERR unknown command")
        );
        let called = client.ask(&["EVAL", &format!("redis.call('{command}')"), "0"]);
        assert!(called.error().contains("Unknown Redis command"));
    }
    assert_eq!(
        client.run("COMMAND LIST FILTERBY PATTERN flush*").items(),
        []
    );
    let disabled = client.run("CONFIG GET disabled-commands").items()[1].text();
    assert_eq!(
        client.ask(&["CONFIG", "SET", "disabled-commands", &disabled]),
        Reply::ok()
    );
    assert!(
        client
            .ask(&["CONFIG", "SET", "disabled-commands", ""])
            .error()
            .contains("immutable")
    );
    assert_eq!(client.run("COMMAND INFO flushall").items(), [Reply::Null]);
    assert_eq!(client.run("GET k").text(), "v");
}

//! The page of `kevy analyze --html` in a real browser.

use super::{HOSTILE_KEYS, analyze, fill, fill_shop, number, report, words};
use kevy_tests::process::Process;
use kevy_tests::server::Spec;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Looks at the page, enlarges a group and goes back, and leaves what it has seen in an attribute.
const VISIT: &str = r##"<script>
const all = selector => [...document.querySelectorAll(selector)], texts = selector => all(selector).map(of => of.textContent);
const tile = name => all(".tile").find(of => of.title.startsWith(`${name} takes`));
const area = element => element.getBoundingClientRect().width * element.getBoundingClientRect().height;
const seen = {
  title: document.title, keys: texts("#keys td:first-child"), labels: texts(".label"),
  scripts: all("script").length, images: all("img").length, requests: performance.getEntriesByType("resource").length,
  share: area(tile("order:*:body")) / area(document.getElementById("map")),
};
tile("cache:").click();
tile("cache:page:*").dispatchEvent(new MouseEvent("mouseenter"));
Object.assign(seen, { path: texts("#path button"), tiles: all(".tile").length, details: texts("#details")[0] });
all("#path button")[0].click();
seen.back = texts("#path button");
document.body.dataset.seen = JSON.stringify(seen).split("").map(of => of.charCodeAt(0)).join(",");
</script>"##;

fn visit(page: &Path) -> Value {
    let directory = page.parent().expect("a directory");
    let text = fs::read_to_string(page).expect("the page is there");
    fs::write(page, text + VISIT).expect("it is writable");
    let mut command = Command::new(std::env::var("CHROMIUM").unwrap_or("chromium".into()));
    command
        .args([
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-sync",
        ])
        .args([
            "--disable-background-networking",
            "--disable-component-update",
            "--window-size=1280,900",
        ])
        .args(
            rustix::process::geteuid()
                .is_root()
                .then_some("--no-sandbox"),
        )
        .arg(format!(
            "--user-data-dir={}",
            directory.join("profile").display()
        ))
        .arg("--dump-dom")
        .arg(format!("file://{}", page.display()));
    let mut browser = Process::spawn("chromium", command, directory);
    assert!(browser.wait().success(), "{}", browser.words());
    let document = browser.stdout();
    let (_, seen) = document
        .split_once("data-seen=\"")
        .expect("the scripts have run to their end");
    let units = seen.split('"').next().unwrap_or_default().split(',');
    let units: Vec<u16> = units.map(|unit| unit.parse().expect("a number")).collect();
    serde_json::from_str(&String::from_utf16_lossy(&units)).expect("it is JSON")
}

#[test]
#[ignore = "needs chromium: .ci/full browser"]
fn the_treemap_is_to_scale_can_be_enlarged_and_shows_hostile_keys_as_text() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    let [orders, ..] = fill_shop(&mut client);
    for name in ["page", "query"] {
        fill(&mut client, 50, |at| {
            words(&format!("SETRANGE cache:{name}:{at} 2000 x"))
        });
    }
    for (key, _) in HOSTILE_KEYS {
        client.ask(&[b"SETRANGE", key, b"30000", b"x"]);
    }
    let directory = tempfile::tempdir().expect("a directory");
    let page = directory.path().join("page.html");
    let ended = analyze(
        server.port(),
        &["--html", page.to_str().expect("it is text")],
    );
    assert_eq!(
        (ended.code, &ended.stdout[..]),
        (Some(0), ""),
        "{}",
        ended.stderr
    );

    let seen = visit(&page);
    assert_eq!(
        seen["title"],
        format!("Memory of 127.0.0.1:{}", server.port())
    );
    assert_eq!(
        [&seen["scripts"], &seen["images"], &seen["requests"]],
        [3, 0, 0]
    );
    let list = |name: &str| {
        seen[name]
            .as_array()
            .expect("an array")
            .iter()
            .filter_map(Value::as_str)
    };
    for (_, text) in HOSTILE_KEYS {
        assert!(list("keys").any(|key| key == text), "{text} in {seen}");
    }
    // The keys with control characters are taken for ids, so only the others have tiles of their own.
    for (_, text) in &HOSTILE_KEYS[..2] {
        assert!(
            list("labels").any(|label| label.starts_with(text)),
            "{text} in {seen}"
        );
    }
    let share = orders as f64 / number(&report(server.port(), &[])["bytes"]) as f64;
    assert!(
        (seen["share"].as_f64().expect("a number") - share).abs() < 0.001,
        "{share} {seen}"
    );
    assert_eq!(
        [&seen["path"], &seen["tiles"], &seen["back"]],
        [
            &json!(["All keys", "cache:"]),
            &json!(2),
            &json!(["All keys"])
        ]
    );
    assert!(
        seen["details"]
            .to_string()
            .contains("in 50 keys. Types: string."),
        "{seen}"
    );
}

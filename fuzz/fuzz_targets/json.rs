//! JSON texts and paths. The input is a text, optionally followed by a NUL byte and a path into it. A path must stay within the
//! memory and the time that its budget allows.
#![no_main]

use kevy_json::{
    Budget, MAX_DEPTH, Path, Precision, Removed, Strictness, Targets, TextPieces, parse, path_to,
};

mod bounds;

/// The memory that a path's budget allows here. A pattern may take `SPARE_BYTES` to compile before it is refused.
const PATH_BYTES: usize = 1 << 20;
const SPARE_BYTES: u64 = 48 << 20;

/// Stands in for an empty text, so that short inputs can consist of a path alone.
const DOCUMENT: &[u8] = br#"{"a":[1,2.5,"x",null,true,{"a":{"b":[]}}],"b":{"c":"x+","\"\\":0}}"#;

libfuzzer_sys::fuzz_target!(
    |input: &[u8]| bounds::check(PATH_BYTES as u64 + SPARE_BYTES, || run(input))
);

fn run(input: &[u8]) {
    match input.iter().position(|byte| *byte == 0) {
        None => check_text(input),
        Some(0) => check_path(DOCUMENT, &input[1..]),
        Some(at) => check_path(&input[..at], &input[at + 1..]),
    }
}

/// A document survives printing, in one piece or in many. Rounding it twice changes nothing more.
fn check_text(text: &[u8]) {
    let Ok(parsed) = parse(text, Strictness::Stored, None) else {
        return;
    };
    assert!(parsed.depth <= MAX_DEPTH && str::from_utf8(text).is_ok());
    let printed = parsed.document.root().to_text();
    let again = parse(&printed, Strictness::Stored, None).unwrap().document;
    assert_eq!(again.root(), parsed.document.root());

    let (mut pieces, mut joined) = (TextPieces::new(&again), Vec::new());
    while !pieces.write(text.len() % 100, &mut joined) {}
    assert_eq!(joined, printed);

    let precision = Precision::named([b"FP16", b"BF16", b"FP32", b"FP64"][text.len() % 4]);
    if let Ok(rounded) = parse(text, Strictness::Stored, precision) {
        let twice = parse(
            &rounded.document.root().to_text(),
            Strictness::Stored,
            precision,
        )
        .unwrap();
        assert_eq!(twice.document.root(), rounded.document.root());
    }
}

/// A path stays within its budget, and each match can be found again and removed.
fn check_path(text: &[u8], path: &[u8]) {
    // Instrumented code is too slow for the whole budget.
    let mut budget = Budget::of(None);
    budget.spend(3_800_000).unwrap();
    budget.allocate((64 << 20) - PATH_BYTES).unwrap();
    let (Ok(path), Ok(parsed)) = (
        Path::parse(path, &mut budget),
        parse(text, Strictness::Request, None),
    ) else {
        return;
    };
    let root = parsed.document.root();
    let Ok(mut targets) = Targets::find(&path, root, &mut budget, |_| true) else {
        return;
    };
    targets.keep_outermost();
    let (mut copy, mut budget) = (parsed.document.clone(), Budget::UNLIMITED);
    for target in targets.list() {
        let exact = path_to(root, target.location(), &mut budget).unwrap();
        let found = Path::parse(&exact, &mut budget)
            .unwrap()
            .select(copy.root(), &mut budget)
            .unwrap()
            .to_vec();
        assert_eq!(found, [target.value(root)]);
        if let Some((position, parent)) = target.location().split_last() {
            let position = *position as usize;
            copy.edit(parent, &mut |parent| {
                parent.remove(position..position + 1, &mut Removed::default())
            });
        }
    }
    let again = parse(&copy.root().to_text(), Strictness::Request, None).unwrap();
    assert_eq!(again.document.root(), copy.root());
}

//! The places at which Lua's sources use what `kevy.c` defines (decision record 0012 gives the reasons).

/// A file, a text in it, and what takes its place; there `$0` is the text itself.
#[rustfmt::skip]
const EDITS: &[(&str, &str, &str)] = &[
    // Read-only tables.
    ("lobject.h", "lu_byte lsizenode;", "$0 lu_byte readonly;"),
    ("ltable.c", "t->metatable = NULL;", "$0 t->readonly = 0;"),
    ("lvm.c", "TValue *oldval =", "kevy_checkwritable(L, h); $0"),
    ("lapi.c", "setobj2t(L, luaH_set(", "kevy_checkwritable(L, hvalue(t)); $0"),
    ("lapi.c", "setobj2t(L, luaH_setnum(", "kevy_checkwritable(L, hvalue(o)); $0"),
    ("lapi.c", "hvalue(obj)->metatable = mt;", "kevy_checkwritable(L, hvalue(obj)); $0"),
    // The hash of a string covers all of its bytes.
    ("lstring.c", "(l>>5)+1", "1"),
    ("lstring.c", "l1=l;", "l1=kevy_hashwords(&h, str, l);"),
    // Chunks are text, and their names outlive the parser.
    ("ldo.c", "? luaU_undump : luaY_parser", "? kevy_parse : kevy_parse"),
    // Instructions are counted at backward jumps, calls and returns, in place of a hook at each one.
    ("lstate.h", "lu_mem gcdept;", "$0 int countdown; lua_CFunction watch;"),
    ("lvm.c", "(L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT))", "0"),
    ("lvm.c", "(pc) += (i);", "kevy_jump(L, pc, i);"),
    ("lvm.c", "k = cl->p->k;", "$0 kevy_count(L, KEVY_CALL_INSTRUCTIONS, pc + 1);"),
    // Each instruction jumps to the next one's code, through the table of `thread_dispatch`.
    ("lvm.c", "const Instruction i =", "Instruction i ="),
    ("lvm.c", "continue;", "kevy_dispatch();"),
    ("lvm.c", "(ttisnumber(rb) && ttisnumber(rc))", "(__builtin_expect($0, 1))"),
    // Pattern matching is counted too, and its recursion has a limit.
    ("lstrlib.c", "} MatchState;", "int depth; $0"),
    ("lstrlib.c", "ms.L = L;", "$0 ms.depth = 0;"),
    ("lstrlib.c", "*match (MatchState *ms, const char *s, const char *p) {",
        "*kevy_matchstep (MatchState *ms, const char *s, const char *p) {"),
    // `pcall` returns the text of an error reply.
    ("lbaselib.c", "LUA_MULTRET, 0);", "$0 if (status != 0) kevy_unwraperror(L);"),
];

/// The text of `file` with its edits.
pub(crate) fn apply(file: &str, mut text: String) -> Result<String, String> {
    for (_, old, new) in EDITS.iter().filter(|edit| edit.0 == file) {
        if !text.contains(old) {
            return Err(format!("{file} of lua-src does not contain `{old}`"));
        }
        text = text.replace(old, &new.replace("$0", old));
    }
    Ok(if file == "lvm.c" {
        thread_dispatch(&text)
    } else {
        text
    })
}

/// Gives each `case OP_...:` of the interpreter a label, and puts a table of the labels before its `switch`.
fn thread_dispatch(text: &str) -> String {
    let (mut text, mut table) = (text.to_owned(), Vec::new());
    let cases = text.split("case OP_").skip(1);
    let names: Vec<_> = cases
        .filter_map(|case| Some(case.split_once(':')?.0.to_owned()))
        .collect();
    for name in names {
        let case = format!("case OP_{name}:");
        text = text.replace(&case, &format!("{case} kevy_{name}:"));
        table.push(format!("[OP_{name}] = &&kevy_{name}"));
    }
    let (switch, table) = ("switch (GET_OPCODE(i))", table.join(", "));
    text.replace(
        switch,
        &format!("static const void *const kevy_labels[] = {{ {table} }}; {switch}"),
    )
}

//! The patches that make Lua's sources call the code in `kevy.c`. Decision record 0012 gives the reasons.

/// Each edit is `(file, old text, replacement)`. In the replacement, `$0` stands for the old text.
#[rustfmt::skip]
const EDITS: &[(&str, &str, &str)] = &[
    // Read-only tables.
    ("lobject.h", "lu_byte lsizenode;", "$0 lu_byte readonly;"),
    ("ltable.c", "t->metatable = NULL;", "$0 t->readonly = 0;"),
    ("lvm.c", "TValue *oldval =", "kevy_checkwritable(L, h); $0"),
    ("lapi.c", "setobj2t(L, luaH_set(", "kevy_checkwritable(L, hvalue(t)); $0"),
    ("lapi.c", "setobj2t(L, luaH_setnum(", "kevy_checkwritable(L, hvalue(o)); $0"),
    ("lapi.c", "hvalue(obj)->metatable = mt;", "kevy_checkwritable(L, hvalue(obj)); $0"),
    // Hash all bytes of a string. Stock Lua samples only some bytes of a long one, which makes collisions easy.
    ("lstring.c", "(l>>5)+1", "1"),
    ("lstring.c", "l1=l;", "l1=kevy_hashwords(&h, str, l);"),
    // Refuse bytecode, and protect a chunk's name from the garbage collector during parsing.
    ("ldo.c", "? luaU_undump : luaY_parser", "? kevy_parse : kevy_parse"),
    // Count instructions at backward jumps, calls and returns, instead of checking for a hook at every instruction.
    ("lstate.h", "lu_mem gcdept;", "$0 int countdown; lua_CFunction watch;"),
    ("lvm.c", "(L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT))", "0"),
    ("lvm.c", "(pc) += (i);", "kevy_jump(L, pc, i);"),
    ("lvm.c", "k = cl->p->k;", "$0 kevy_count(L, KEVY_CALL_INSTRUCTIONS, pc + 1);"),
    // Threaded dispatch: each opcode jumps directly to the next one's handler, through the table that `thread_dispatch` generates.
    ("lvm.c", "const Instruction i =", "Instruction i ="),
    ("lvm.c", "continue;", "kevy_dispatch();"),
    ("lvm.c", "(ttisnumber(rb) && ttisnumber(rc))", "(__builtin_expect($0, 1))"),
    // Pattern matching counts towards the instruction limit, and its recursion depth is limited.
    ("lstrlib.c", "} MatchState;", "int depth; $0"),
    ("lstrlib.c", "ms.L = L;", "$0 ms.depth = 0;"),
    ("lstrlib.c", "*match (MatchState *ms, const char *s, const char *p) {",
        "*kevy_matchstep (MatchState *ms, const char *s, const char *p) {"),
    // `string.format` gives the same text on every processor.
    ("lstrlib.c", "(int)luaL_checknumber(L, arg)", "kevy_toint(luaL_checknumber(L, arg))"),
    ("lstrlib.c", "(LUA_INTFRM_T)luaL_checknumber(L, arg)", "kevy_tosigned(luaL_checknumber(L, arg))"),
    ("lstrlib.c", "(unsigned LUA_INTFRM_T)luaL_checknumber(L, arg)", "kevy_tounsigned(luaL_checknumber(L, arg))"),
    // `pcall` returns the text of an error reply.
    ("lbaselib.c", "LUA_MULTRET, 0);", "$0 if (status != 0) kevy_unwraperror(L);"),
];

/// Applies the edits for `file` to its source `text`. Fails if the text to replace is missing.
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

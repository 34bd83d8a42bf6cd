/* Lua as one translation unit, without its io, os, package and debug libraries, plus the code that the patches in edits.rs call. */

#define luaall_c
#define LUA_CORE
#define LUA_USE_POSIX

#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include "lua.h"
#include "ldebug.h"
#include "ldo.h"
#include "lparser.h"
#include "lstring.h"

/* How many instructions a call or a return counts towards a script's limit. */
#define KEVY_CALL_INSTRUCTIONS 4
/* How deep a pattern may recurse. */
#define KEVY_MATCH_DEPTH 2000
/* Up to this length a string has the hash that it has in Redis, so that tables iterate in the same order. */
#define KEVY_BYTEWISE_HASH_BYTES 256

/* Keep this buffer small: up to 200 nested calls of gsub each have one on the thread's stack. */
#undef LUAL_BUFFERSIZE
#define LUAL_BUFFERSIZE 2048

#undef lua_number2str
#define lua_number2str(text, number) kevy_number2str(text, number)

/* C leaves the conversion of a number that is out of range undefined, and Arm saturates. Scripts get the results of x86-64 everywhere. */
#ifdef __x86_64__
#define kevy_tosigned(number) ((long)(number))
#define kevy_tounsigned(number) ((unsigned long)(number))
#define kevy_toint(number) ((int)(number))
#else
static long kevy_tosigned(lua_Number number) {
  return number >= -0x1p63 && number < 0x1p63 ? (long)number : INT64_MIN;
}

static unsigned long kevy_tounsigned(lua_Number number) {
  return number >= 0x1p63 ? kevy_tosigned(number - 0x1p63) ^ INT64_MIN : kevy_tosigned(number);
}

static int kevy_toint(lua_Number number) {
  return number >= -0x1p31 && number < 0x1p31 ? (int)number : INT32_MIN;
}
#endif

#undef lua_number2integer
#define lua_number2integer(integer, number) ((integer) = kevy_tosigned(number))

#define kevy_checkwritable(L, table) \
  { if ((table)->readonly) luaG_runerror(L, "Attempt to modify a readonly table"); }

#define kevy_count(L, instructions, pc) \
  { if (__builtin_expect((G(L)->countdown -= (instructions)) < 0, 0)) { L->savedpc = (pc); kevy_watch(L); } }

#define kevy_jump(L, pc, offset) \
  { int by = (offset); if (__builtin_expect(by < 0, 1)) kevy_count(L, -by, pc); (pc) += by; }

#define kevy_dispatch() \
  { i = *pc++; ra = RA(i); goto *kevy_labels[GET_OPCODE(i)]; }

/* Raises "not enough memory". It allocates nothing and calls no error handler. */
void kevy_throw(lua_State *L) {
  luaD_throw(L, LUA_ERRMEM);
}

/* Runs the limit check, which does not touch the Lua stack. It returns the number of instructions until the next check, or 0 to
   abort the script. After 0 it runs at every counting point, so a script that catches the error with pcall is aborted again. */
static void __attribute__((noinline, cold)) kevy_watch(lua_State *L) {
  G(L)->countdown = G(L)->watch(L);
  if (G(L)->countdown == 0) kevy_throw(L);
}

/* Hashes a long string 8 bytes at a time, from its end. Returns how many leading bytes are left for Lua's bytewise hash. */
static size_t kevy_hashwords(unsigned int *hash, const char *text, size_t length) {
  uint64_t state = *hash, word;
  if (length <= KEVY_BYTEWISE_HASH_BYTES) return length;
  for (; length >= sizeof word; length -= sizeof word) {
    memcpy(&word, text + length - sizeof word, sizeof word);
    state = (state ^ word) * 0x9e3779b97f4a7c15u;
    state ^= state >> 32;
  }
  *hash = (unsigned int)state;
  return length;
}

/* The collector can run while the parser refers to the chunk's name, so the name is on the stack (CVE-2025-49844). */
static Proto *kevy_parse(lua_State *L, ZIO *input, Mbuffer *buffer, const char *name) {
  Proto *parsed;
  setsvalue2s(L, L->top, luaS_new(L, name));
  incr_top(L);
  parsed = luaY_parser(L, input, buffer, name);
  L->top--;
  return parsed;
}

/* "%.14g", without printf for positive integers. */
static void kevy_number2str(char *text, lua_Number number) {
  if (number >= 1 && number < 1e14 && number == (lua_Number)(int64_t)number) {
    char digits[16], *first = digits + sizeof digits;
    *--first = '\0';
    for (uint64_t rest = (int64_t)number; rest > 0; rest /= 10) *--first = '0' + rest % 10;
    strcpy(text, first);
  } else {
    sprintf(text, LUA_NUMBER_FMT, number);
  }
}

/* Replaces {err = text} on top of the stack by the text. */
static void kevy_unwraperror(lua_State *L) {
  if (!lua_istable(L, -1)) return;
  lua_pushliteral(L, "err");
  lua_rawget(L, -2);
  lua_remove(L, lua_isnil(L, -1) ? -1 : -2);
}

#include "lapi.c"
#include "lcode.c"
#include "ldebug.c"
#include "ldo.c"
#include "ldump.c"
#include "lfunc.c"
#include "lgc.c"
#include "llex.c"
#include "lmem.c"
#include "lobject.c"
#include "lopcodes.c"
#include "lparser.c"
#include "lstate.c"
#include "lstring.c"
#include "ltable.c"
#include "ltm.c"
#include "lundump.c"
#include "lvm.c"
#include "lzio.c"

#include "lauxlib.c"
#include "lbaselib.c"
#include "lmathlib.c"
#include "lstrlib.c"
#include "ltablib.c"

static const char *match(MatchState *state, const char *subject, const char *pattern) {
  lua_State *L = state->L;
  const char *end;
  if (++state->depth > KEVY_MATCH_DEPTH) luaL_error(L, "pattern too complex");
  if (--G(L)->countdown < 0) kevy_watch(L);
  end = kevy_matchstep(state, subject, pattern);
  state->depth--;
  return end;
}

/* ---- for src/ffi ---- */

/* Installs the limit check and its first countdown. It must be called before any Lua code runs. */
void kevy_setwatch(lua_State *L, lua_CFunction watch, int instructions) {
  G(L)->watch = watch;
  G(L)->countdown = instructions;
}

/* Sets a table's read-only flag. Does nothing if the value is not a table. */
void kevy_setreadonly(lua_State *L, int index, int readonly) {
  const TValue *value = index2adr(L, index);
  if (ttistable(value)) hvalue(value)->readonly = readonly != 0;
}

int kevy_iswritable(lua_State *L, int index) {
  const TValue *value = index2adr(L, index);
  return ttistable(value) && !hvalue(value)->readonly;
}

int kevy_hasnodes(lua_State *L, int index) {
  const TValue *value = index2adr(L, index);
  return ttistable(value) && hvalue(value)->node != dummynode;
}

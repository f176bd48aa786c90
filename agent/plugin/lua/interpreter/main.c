// The Lua interpreter as a WebAssembly module. ../lua-vm.ts is its host, and trusts nothing here.
// Run build.sh after a change.
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <wasi/api.h>

#define IMPORT(name) __attribute__((import_module("lua"), import_name(#name)))
#define EXPORT(name) __attribute__((export_name(#name)))

// WebAssembly has no longjmp. The host unwinds the stack with an exception, up to host_try().
IMPORT(try) void host_try(void *function, void *state, void *data);
IMPORT(throw) _Noreturn void host_throw(void);
IMPORT(out_of_memory) _Noreturn void host_out_of_memory(void);
IMPORT(script_error) void host_script_error(const char *message, size_t length);
// Returns the length of a string, NO_VALUE, YIELD, or ERROR minus the length of a message.
IMPORT(call) int host_call(int operation, int target, const char *a, size_t a_length, const char *b, size_t b_length);
// Copies a string that did not fit into `scratch`.
IMPORT(take) void host_take(char *to);
enum { NO_VALUE = -1, YIELD = -2, ERROR = -3 };

static unsigned random_seed(void) {
  unsigned seed;
  __wasi_random_get((uint8_t *)&seed, sizeof seed);
  return seed;
}

// Unwinding skips the epilogues that restore the stack pointer. This function's frame restores it.
__attribute__((noinline)) static void try_call(void *function, void *state, void *data) {
  volatile int frame = 0;
  host_try(function, state, data);
  frame = 1;
}

// A script error lets the request continue, so a lack of memory must be a trap instead.
#define LUAI_THROW(L, jump) ((jump)->status == LUA_ERRMEM ? host_out_of_memory() : host_throw())
#define LUAI_TRY(L, jump, body) try_call(f, L, ud);
#define luai_jmpbuf int
#define luai_makeseed random_seed
#define LUA_COMPAT_ALL
#define LUA_USE_LONGLONG
#define LUA_USE_AFORMAT
#define LUA_STRFTIMEOPTIONS {"aAbBcCdDeFgGhHIjmMnprRsStTuUVwWxXyYzZ%", ""}
#define L_tmpnam 1 // only unreachable code uses it

#include "strings.c"
// Lua ignores the result of memcpy, and compares that of memcmp only with 0.
#define memcpy(to, from, length) copy_bytes((char *)(to), (const char *)(from), length)
#define memcmp(a, b, length) (!equal_bytes((const char *)(a), (const char *)(b), length))
// These replace the C library's, so that the compiler can inline them.
#define tolower lower_byte
#define toupper upper_byte
static inline int lower_byte(int byte) { return byte + 32 * isupper(byte); }
static inline int upper_byte(int byte) { return byte - 32 * islower(byte); }
// Each collection marks the whole library, so it waits for at least this much garbage.
#define GARBAGE_BYTES_MIN (192 * 1024)

// Lua is compiled as one unit. These names select the internal parts of its headers.
#define LUA_CORE
#define LUA_LIB
#define lobject_c
#define ltable_c
#define lvm_c
#include "lapi.c"
#include "lcode.c"
#include "lctype.c"
#include "ldebug.c"
#include "ldo.c"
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
#include "lvm.c"
#include "lzio.c"
#include "lauxlib.c"
#include "lbaselib.c"
#include "lcorolib.c"
#include "ldblib.c"
#include "lmathlib.c"
#include "loslib.c"
#include "lstrlib.c"
#include "ltablib.c"
#include "bit.c"

Closure *luaU_undump(lua_State *L, ZIO *input, Mbuffer *buffer, const char *name) {
  luaO_pushfstring(L, "attempt to load a binary chunk");
  luaD_throw(L, LUA_ERRSYNTAX);
}

static const char LIBRARY[] = {
#include "library.inc"
};
static const char JSON[] = {
#include "json.inc"
};
static const char STREAM[] = {
#include "stream.inc"
};

// The main thread's stack holds the stream handle, envoy_on_request and envoy_on_response.
enum { HANDLE = 1, HANDLERS = 2 };
static lua_State *main_thread;
// The reference of a finished coroutine, which the next request reuses. 0 if there is none.
static int idle_thread;
static char scratch[4096];

// A method that the host implements. Upvalues: operation, target, and the count of string arguments.
static int call_host(lua_State *L) {
  int count = lua_tointeger(L, lua_upvalueindex(3));
  size_t a_length = 0, b_length = 0;
  const char *a = count > 0 ? luaL_checklstring(L, 2, &a_length) : NULL;
  const char *b = count > 1 ? luaL_checklstring(L, 3, &b_length) : NULL;
  int operation = lua_tointeger(L, lua_upvalueindex(1));
  int result = host_call(operation, lua_tointeger(L, lua_upvalueindex(2)), a, a_length, b, b_length);
  if (result == NO_VALUE) return 0;
  if (result == YIELD) return lua_yield(L, 0);
  size_t length = result < 0 ? ERROR - result : result;
  char *bytes = scratch;
  if (length > sizeof scratch) host_take(bytes = lua_newuserdata(L, length));
  lua_pushlstring(L, bytes, length);
  return result < 0 ? lua_error(L) : 1;
}

// bind(name, target, count) returns a host method. Operation 0 resolves a name.
static int bind(lua_State *L) {
  size_t length;
  const char *name = luaL_checklstring(L, 1, &length);
  lua_pushinteger(L, host_call(0, 0, name, length, NULL, 0));
  lua_replace(L, 1);
  lua_pushcclosure(L, call_host, 3);
  return 1;
}

// random_bytes(count). It asks for small parts, because a host call is not preempted.
static int random_bytes(lua_State *L) {
  enum { PART_BYTES = 1024 };
  lua_Integer count = luaL_checkinteger(L, 1);
  luaL_argcheck(L, count >= 0, 1, "negative count");
  uint8_t *bytes = lua_newuserdata(L, count);
  for (size_t at = 0; at < count; at += PART_BYTES) __wasi_random_get(bytes + at, count - at < PART_BYTES ? count - at : PART_BYTES);
  lua_pushlstring(L, (char *)bytes, count);
  return 1;
}

// load_json(name, raise) runs json.lua with these arguments, and with the value of cjson.null.
static int load_json(lua_State *L) {
  if (luaL_loadbuffer(L, JSON, sizeof JSON, "=json")) return lua_error(L);
  lua_insert(L, 1);
  lua_pushlightuserdata(L, NULL);
  lua_call(L, lua_gettop(L) - 1, 1);
  return 1;
}

// Upvalues: the serialized map, the next pair's index, and the offset of its name among the strings.
static int next_pair(lua_State *L) {
  TValue *upvalues = clCvalue(L->ci->func)->upvalue;
  const uint32_t *numbers = (const uint32_t *)svalue(upvalues);
  uint64_t size = tsvalue(upvalues)->len;
  uint32_t index = (int)nvalue(upvalues + 1), offset = (int)nvalue(upvalues + 2);
  if (index == numbers[0]) return 0;
  uint64_t at = 4 + 8ull * numbers[0] + offset;
  const uint32_t *lengths = numbers + 1 + 2 * index;
  if (at > size || at + lengths[0] + lengths[1] + 2 > size) return luaL_error(L, "malformed list of pairs");
  setnvalue(upvalues + 1, index + 1);
  setnvalue(upvalues + 2, offset + lengths[0] + lengths[1] + 2);
  lua_pushlstring(L, svalue(upvalues) + at, lengths[0]);
  lua_pushlstring(L, svalue(upvalues) + at + lengths[0] + 1, lengths[1]);
  return 2;
}

// each_pair(bytes) returns an iterator over a map in the format of ../../header-pairs.ts.
static int each_pair(lua_State *L) {
  luaL_argcheck(L, lua_type(L, 1) == LUA_TSTRING && lua_rawlen(L, 1) >= 4, 1, "malformed list of pairs");
  lua_settop(L, 1);
  lua_pushinteger(L, 0);
  lua_pushinteger(L, 0);
  lua_pushcclosure(L, next_pair, 3);
  return 1;
}

// The message handler. Prefixes the script's current line, unless the message names one.
static int add_line(lua_State *L) {
  const char *message = lua_isstring(L, -1) ? lua_tostring(L, -1) : "the error is not a string";
  lua_Debug frame;
  for (int level = 0; level < 20 && strncmp(message, "script:", 7) && lua_getstack(L, level, &frame); level++) {
    lua_getinfo(L, "Sl", &frame);
    if (!strcmp(frame.short_src, "script")) message = lua_pushfstring(L, "script:%d: %s", frame.currentline, message);
  }
  lua_pushstring(L, message);
  return 1;
}

static int report_error(lua_State *L) {
  lua_checkstack(L, LUA_MINSTACK);
  add_line(L);
  host_script_error(lua_tostring(L, -1), lua_rawlen(L, -1));
  return 0;
}

EXPORT(invoke) void invoke(Pfunc function, lua_State *L, void *data) { function(L, data); }
EXPORT(allocate) void *allocate(size_t length) { return malloc(length); }
EXPORT(scratch) char *scratch_address(void) { return scratch; }

// Runs the script's top level. Returns one bit for each handler that it defines.
EXPORT(load) int load_script(char *source, size_t length) {
  static const luaL_Reg libraries[] = {
      {"_G", luaopen_base},   {"coroutine", luaopen_coroutine}, {"table", luaopen_table}, {"string", luaopen_string},
      {"math", luaopen_math}, {"debug", luaopen_debug},         {"os", luaopen_os},       {"bit", luaopen_bit}};
  lua_State *L = main_thread = luaL_newstate();
  if (!L) host_out_of_memory();
  srand(random_seed());
  for (int i = 0; i < sizeof libraries / sizeof *libraries; i++) luaL_requiref(L, libraries[i].name, libraries[i].func, 1);
  lua_settop(L, 0);
  // each_pair and the results of library.lua are the arguments of stream.lua, whose result is the handle.
  if (luaL_loadbuffer(L, STREAM, sizeof STREAM, "=stream") || luaL_loadbuffer(L, LIBRARY, sizeof LIBRARY, "=library"))
    return report_error(L);
  lua_pushcfunction(L, each_pair);
  lua_insert(L, -2);
  lua_pushcfunction(L, bind);
  lua_pushcfunction(L, random_bytes);
  lua_pushcfunction(L, load_json);
  if (lua_pcall(L, 3, 2, 0) || lua_pcall(L, 3, 1, 0)) return report_error(L);
  lua_pushcfunction(L, add_line);
  if (luaL_loadbuffer(L, source, length, "=script") || lua_pcall(L, 0, 0, -2)) return report_error(L);
  free(source);
  lua_pop(L, 1);
  // Raw access, because a script may make the use of an undefined global an error.
  lua_pushglobaltable(L);
  lua_pushliteral(L, "envoy_on_request");
  lua_rawget(L, -2);
  lua_pushliteral(L, "envoy_on_response");
  lua_rawget(L, -3);
  lua_remove(L, -3);
  return lua_isfunction(L, HANDLERS) | lua_isfunction(L, HANDLERS + 1) << 1;
}

EXPORT(release) void release_thread(int thread) { luaL_unref(main_thread, LUA_REGISTRYINDEX, thread); }

// Resumes a coroutine, or starts a handler if `thread` is 0. Returns the coroutine if it yielded, or 0.
EXPORT(run) int run_handler(int thread, int is_response) {
  int is_new = !thread;
  if (is_new) {
    thread = idle_thread;
    idle_thread = 0;
  }
  if (!thread) {
    lua_newthread(main_thread);
    thread = luaL_ref(main_thread, LUA_REGISTRYINDEX);
  }
  lua_rawgeti(main_thread, LUA_REGISTRYINDEX, thread);
  lua_State *L = lua_tothread(main_thread, -1);
  lua_pop(main_thread, 1);
  if (is_new) {
    lua_pushvalue(main_thread, HANDLERS + is_response);
    lua_pushvalue(main_thread, HANDLE);
    lua_xmove(main_thread, L, 2);
  }
  int status = lua_resume(L, NULL, is_new);
  if (status == LUA_YIELD) return thread;
  if (status != LUA_OK) report_error(L);
  if (status == LUA_OK && !idle_thread) {
    lua_settop(L, 0);
    idle_thread = thread;
  } else {
    release_thread(thread);
  }
  return 0;
}

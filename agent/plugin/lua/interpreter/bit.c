// LuaJIT's `bit` library. Results are signed. main.c includes this file.

// As in LuaJIT, an argument is the low half of its sum with 2^52 + 2^51. Up to 2^51, that rounds it
// and takes it modulo 2^32. Hashes such as FNV-1a also depend on the results beyond that.
static inline uint32_t bits(lua_State *L, int index) {
  union { double number; uint64_t word; } sum = {luaL_checknumber(L, index) + 0x1.8p52};
  return sum.word;
}

#define FUNCTION(name, statements)  \
  static int name(lua_State *L) {   \
    uint32_t x = bits(L, 1);        \
    statements;                     \
    lua_pushnumber(L, (int32_t)x);  \
    return 1;                       \
  }
#define FOLD(name, operator) FUNCTION(name, for (int i = lua_gettop(L); i > 1; i--) x operator bits(L, i))
#define SHIFT(name, result) FUNCTION(name, uint32_t n = bits(L, 2) & 31; x = result)

FUNCTION(tobit, )
FUNCTION(bnot, x = ~x)
FUNCTION(bswap, x = __builtin_bswap32(x))
FOLD(band, &=)
FOLD(bor, |=)
FOLD(bxor, ^=)
SHIFT(lshift, x << n)
SHIFT(rshift, x >> n)
SHIFT(arshift, (int32_t)x >> n)
SHIFT(rol, __builtin_rotateleft32(x, n))
SHIFT(ror, __builtin_rotateright32(x, n))

// A negative count of digits selects upper case.
static int tohex(lua_State *L) {
  uint32_t x = bits(L, 1);
  int32_t wanted = lua_isnoneornil(L, 2) ? 8 : bits(L, 2);
  const char *digits = wanted < 0 ? "0123456789ABCDEF" : "0123456789abcdef";
  char text[254];
  uint32_t count = wanted < 0 ? -(uint32_t)wanted : wanted;
  if (count > sizeof text) count = sizeof text;
  for (int i = count; i-- > 0; x >>= 4) text[i] = digits[x & 15];
  lua_pushlstring(L, text, count);
  return 1;
}

static int luaopen_bit(lua_State *L) {
  static const luaL_Reg functions[] = {
      {"tobit", tobit},   {"bnot", bnot},       {"bswap", bswap}, {"band", band}, {"bor", bor},     {"bxor", bxor}, {"lshift", lshift},
      {"rshift", rshift}, {"arshift", arshift}, {"rol", rol},     {"ror", ror},   {"tohex", tohex}, {NULL, NULL}};
  luaL_newlib(L, functions);
  return 1;
}

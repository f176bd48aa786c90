// Copies, compares and hashes strings in words. The sandbox checks its fuel in each iteration of a
// loop, so loops over single bytes are slow (docs/design/plugins.md). main.c includes this file.
typedef uint64_t __attribute__((aligned(1), may_alias)) Word;
#define WORD(at) (*(Word *)(at))

// Reads 0 to 7 bytes. The whole word is readable, because malloc's own data ends the memory.
static inline uint64_t partial_word(const char *at, size_t length) { return WORD(at) & ((1ull << 8 * length) - 1); }

static inline int equal_bytes(const char *a, const char *b, size_t length) {
  for (; length >= 8; a += 8, b += 8, length -= 8)
    if (WORD(a) != WORD(b)) return 0;
  return partial_word(a, length) == partial_word(b, length);
}

// The ranges must not overlap. A memcpy of a constant length compiles to loads and stores.
static inline void copy_bytes(char *to, const char *from, size_t length) {
  if (length >= 8) {
    WORD(to + length - 8) = WORD(from + length - 8);
    for (; length > 32; to += 32, from += 32, length -= 32) memcpy(to, from, 32);
    for (int i = 0; i < 24; i += 8)
      if (length > i + 8) WORD(to + i) = WORD(from + i);
  } else if (length >= 4) {
    memcpy(to, from, 4);
    memcpy(to + length - 4, from + length - 4, 4);
  } else if (length > 0) {
    to[0] = from[0];
    to[length / 2] = from[length / 2];
    to[length - 1] = from[length - 1];
  }
}

// A word enters in halves, because a change of its top bit would have the same effect with any factor.
static inline uint64_t mix(uint64_t hash, uint64_t word, uint64_t factor) {
  hash = ((hash ^ (uint32_t)word) * factor ^ word >> 32) * factor;
  return hash ^ hash >> 32;
}

// Covers every byte. Clients choose the strings, and `seed` is random.
static inline unsigned hash_bytes(const char *at, size_t length, unsigned seed) {
  uint64_t factor = (2ull * seed + 1) * 0x9e3779b97f4a7c15, hash = length * factor;
  for (; length >= 8; at += 8, length -= 8) hash = mix(hash, WORD(at), factor);
  return mix(hash, partial_word(at, length), factor);
}

// Formats a number as LuaJIT does. Returns the length. Most numbers are counts, which need no sprintf.
static int format_number(char *to, double number) {
  if (number != number) return sprintf(to, "nan");
  if (!(number >= 1 && number < 1e14) || number != (uint64_t)number) return sprintf(to, "%.14g", number);
  int length = 0;
  for (uint64_t rest = number; rest; rest /= 10) length++;
  to += length;
  *to = 0;
  for (uint64_t rest = number; rest; rest /= 10) *--to = '0' + rest % 10;
  return length;
}

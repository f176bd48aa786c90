// Scans runs of bytes for Lua's pattern matcher. speed.patch includes this file in lstrlib.c.
// A character class is the part [class, class_end) of a pattern, such as `a`, `%d` or `[^;]`.
enum { UNKNOWN, INSIDE, OUTSIDE };
enum { CLASS_SLOTS = 32, CLASS_PROBES = 4, CLASS_BYTES_MAX = 60 };

// The results of singlematch() for recent classes. They are filled on demand, so a miss costs little.
static struct CachedClass {
  size_t length;
  char text[CLASS_BYTES_MAX];
  unsigned char results[256];
} cached_classes[CLASS_SLOTS];

static inline unsigned char *results_of(const char *class, size_t length) {
  unsigned hash = hash_bytes(class, length, 0);
  struct CachedClass *slot;
#pragma nounroll
  for (int i = 0; i < CLASS_PROBES; i++) {
    slot = cached_classes + (hash + i) % CLASS_SLOTS;
    if (slot->length == length && equal_bytes(slot->text, class, length)) return slot->results;
    if (slot->length == 0) break;
  }
  slot->length = length <= CLASS_BYTES_MAX ? length : 0;
  copy_bytes(slot->text, class, slot->length);
  memset(slot->results, UNKNOWN, sizeof slot->results);
  return slot->results;
}

// Skips the bytes that are INSIDE the class, or those that are OUTSIDE.
static const char *skip_run(MatchState *state, const char *at, const char *class, const char *class_end, int side) {
  const char *end = state->src_end;
  if (*class == '.') return side == INSIDE ? end : at;
  unsigned char *results = results_of(class, class_end - class);
  for (;;) {
    for (; end - at >= 8; at += 8) {
#pragma unroll
      for (int i = 0; i < 8; i++)
        if (results[uchar(at[i])] != side) {
          at += i;
          goto stopped;
        }
    }
    while (at < end && results[uchar(*at)] == side) at++;
  stopped:
    if (at >= end || results[uchar(*at)] != UNKNOWN) return at;
    results[uchar(*at)] = singlematch(state, at, class, class_end) ? INSIDE : OUTSIDE;
  }
}

// Returns the next position at which `pattern` can match, after match() has failed at `failed`.
// That attempt has raised any error that a skipped one would raise.
static inline const char *next_start(MatchState *state, const char *failed, const char *pattern) {
  const char *at = failed + 1;
  while (*pattern == '(' || *pattern == ')') pattern++;
  if (at >= state->src_end || *pattern == '$') return at;
  if (*pattern == L_ESC && (pattern[1] == 'b' || pattern[1] == 'f' || isdigit(uchar(pattern[1])))) return at;
  const char *suffix = classend(state, pattern);
  if (*suffix == '*' || *suffix == '?' || *suffix == '-') return at;
  return skip_run(state, at, pattern, suffix, OUTSIDE);
}

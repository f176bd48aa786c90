// The mutants that no test can kill, because they do not change behaviour. The key is a mutant's id,
// which changes with its source line.
export const EQUIVALENT: Readonly<Record<string, string>> = {
  "17d2787a": "trust-anchor.ts: the first element of the fallback is never read",
  "14d0fe1e": "writer-rules.ts: the caller takes undefined for an empty list",
  "0c0e2027": "revocation-changes.ts: no host can have the inserted name",
  ae3dc8f0: "authorization.ts: only the key of a header has a name",
  "8761ce59": "partial-call.ts: an entry without clauses matches everything, like an empty list",
  a3ffcbe9: "partial-call.ts: the function has returned if matchesPath is undefined",
};

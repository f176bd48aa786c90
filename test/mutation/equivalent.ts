// The mutants that no test can kill, because they do not change behaviour. The key is a mutant's id,
// which changes with its source line.
export const EQUIVALENT: Readonly<Record<string, string>> = {};

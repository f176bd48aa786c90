// The limits of the files and request bodies that users supply (docs/reference/limits.md).

/** Bytes of all files of one command. Indented JSON takes three times the space of YAML. */
export const INPUT_BYTES_MAX = 64 * 1_048_576;
/** Documents of one command or request, and files of one command. */
export const DOCUMENTS_MAX = 50_000;
/** Values of all these documents. */
export const INPUT_VALUES_MAX = 4_000_000;
/** Values that a parser reads in one step, which is one document or one item of a list. */
export const STEP_VALUES_MAX = 100_000;
/** Levels of nesting that a parser reads. A List adds two to those of its resources. */
export const NESTING_MAX = 100;
/** Errors that one validation lists, and also warnings. */
export const PROBLEMS_MAX = 1_000;

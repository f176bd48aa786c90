// Re-exports page-texts.ts for use as a Bun macro. A runtime without macros rejects every import of
// a module that is also imported as a macro, hence this separate file.
export { bundled, styles, textOf } from "./page-texts.ts";

// Writes YAML. Load it lazily, through this file: the minifier of a split build breaks a direct
// `await import()` of a CommonJS package.
import { type ScalarTag, stringify } from "yaml";
import { escapeJsonForTerminal } from "#agent/base/log.ts";

/** The library leaves these characters raw, and the terminal would replace them. */
const ESCAPED_TEXT: ScalarTag = {
  tag: "tag:yaml.org,2002:str",
  default: true,
  identify: (value) =>
    typeof value === "string" && /[\x7f-\x9f\u2028-\u202e\u2066-\u2069]/.test(value),
  resolve: (text) => text,
  stringify: ({ value }) => escapeJsonForTerminal(JSON.stringify(value)),
};

/** No schema reads such a word as another type. The library would test it against the patterns of all types. */
const PLAIN_WORD: ScalarTag = {
  ...ESCAPED_TEXT,
  identify: (value) =>
    typeof value === "string" &&
    /^(?!(y|n|yes|no|on|off|true|false|null|e[-\d]+)$)[a-z][\w./-]*$/i.test(value),
  stringify: ({ value }) => value as string,
};

export const toYaml = (value: unknown): string =>
  stringify(value, {
    compat: "yaml-1.1",
    lineWidth: 0,
    aliasDuplicateObjects: false,
    customTags: (tags) => [ESCAPED_TEXT, PLAIN_WORD, ...tags],
  });

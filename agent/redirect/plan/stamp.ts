// Stamps each rule with a short hash of its own text, in a comment. Comparing the kernel with the
// plan then needs no parsing of rules, whose format differs between versions.
import { sha256Hex } from "#agent/io/sha256.ts";

const STAMP = /ironmesh:([0-9a-f]{8})/;

export const stampOf = (text: string): string => sha256Hex(text).slice(0, 8);

/**
 * A stamped comment for a rule. It is safe inside double quotes, because it has only letters,
 * digits and plain punctuation.
 */
export const comment = (text: string, why: string): string =>
  `ironmesh:${stampOf(text)} ${why.replace(/[^A-Za-z0-9 .,:/_-]/g, "")}`.slice(0, 120);

/** The stamp in a listed rule; "foreign" for a rule in our chain that is not ours. */
export const readStamp = (line: string): string => STAMP.exec(line)?.[1] ?? "foreign";

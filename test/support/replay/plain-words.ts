// The rule for the messages of predictions and stages.
import { expect } from "bun:test";

/** Names that operators write themselves, or know. */
const PUBLIC_NAMES = /\b(?:mTLS|gRPC)\b/g;

/** Fails on an interpolated value that is missing, a name in camel case, and Envoy's name of a cluster. */
export function expectPlainWords(message: string): void {
  expect(message.replace(PUBLIC_NAMES, "")).not.toMatch(
    /\b(?:undefined|null|NaN|Infinity|[a-z]+[A-Z]\w*)\b|\[object |outbound\|/,
  );
}

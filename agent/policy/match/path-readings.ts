// The ways in which common servers read one path. Servlet containers remove path parameters, nginx and
// WSGI decode `%2F`, most servers merge slashes, and WHATWG's URL parser reads `//a/b` as host a.
// No normalization suits all apps, so the path is forwarded in one form and checked in all.
import { barePath } from "#agent/policy/request-view.ts";
import { matchingSteps } from "./matching-steps.ts";

export interface PathReading {
  /** Without a query. */
  readonly path: string;
  /** Reads a rule's pattern in the same way, so that a rule can name `%2F` or `;`. */
  readonly readPattern: (pattern: string) => string;
}

/** Visible ASCII, except `%`, `*`, the separators, and the characters that comparedPath() encodes. */
const ESCAPED = /%(?:2[146-9b-e]|3[0-9ad]|4[0-9a-f]|5[0-9abdf]|6[1-9a-f]|7[0-9ae])/gi;
const AMBIGUOUS = new RegExp(String.raw`[;\\]|//|/\.(?:/|$)|%(?:2f|3b|5c)|${ESCAPED.source}`, "i");

/** True if servers differ in how they read a path or a pattern. */
export const isAmbiguous = (path: string): boolean => AMBIGUOUS.test(path);

/** Decodes characters such as `@` and `:`, which a path can have in either form. */
export const decodeEscapes = (path: string): string => path.replace(ESCAPED, decodeURIComponent);

type Step = (path: string) => string;
export const unchanged: Step = (path) => path;
const withoutParameters: Step = (path) => path.replace(/;[^/]*/g, "");
/** For a servlet container behind a proxy that decodes. */
const withoutDecodedParameters: Step = (path) => path.replace(/(?:;|%3b)[^/]*/gi, "");
const withoutAuthority: Step = (path) => path.replace(/^[/\\]{2,}[^/\\]*/, "/");
const decodeSlashes: Step = (path) => path.replace(/%2f/gi, "/");
const decodeAllSlashes: Step = (path) => path.replace(/%2f|%5c|\\/gi, "/");
const mergeSlashes: Step = (path) => path.replace(/\/\.(?=\/|$)/g, "/").replace(/\/{2,}/g, "/");

/** Each runs between decodeEscapes() and mergeSlashes(). Those that change less come first. */
const SERVERS: readonly Step[] = [unchanged, decodeSlashes, decodeAllSlashes].flatMap((slashes) => [
  slashes,
  (path) => slashes(withoutParameters(path)),
  (path) => withoutDecodedParameters(slashes(path)),
  (path) => slashes(withoutAuthority(path)),
]);

const NO_READINGS: readonly PathReading[] = [];
/** Several filters read the same target. */
const last = { target: "", readings: NO_READINGS };

/**
 * Returns the other paths that an app may read in a target: at most 12, and none for most targets.
 * It does not resolve `..`, so the caller must reject a path for which hasParentSegment() holds.
 */
export function pathReadings(target: string): readonly PathReading[] {
  if (target !== last.target) {
    const path = barePath(target);
    last.readings = isAmbiguous(path) ? readAmbiguous(path) : NO_READINGS;
  }
  last.target = target;
  return last.readings;
}

function readAmbiguous(sent: string): PathReading[] {
  matchingSteps.total += SERVERS.length * sent.length;
  const decoded = decodeEscapes(sent);
  const readings: PathReading[] = [];
  for (const server of SERVERS) {
    const path = mergeSlashes(server(decoded));
    if (path === sent || readings.some((reading) => reading.path === path)) continue;
    const readPattern: Step = (pattern) =>
      isAmbiguous(pattern) ? mergeSlashes(server(decodeEscapes(pattern))) : pattern;
    readings.push({ path, readPattern });
  }
  return readings;
}

const SLASH = String.raw`[/\\]|%2f|%5c`;
const dotSegment = (count: string, flags: string): RegExp =>
  new RegExp(String.raw`(?:${SLASH})(?:\.|%2e){${count}}(?=${SLASH}|;|%3b|$)`, flags);
const PARENT_SEGMENT = dotSegment("2", "i");
const DOT_SEGMENTS = dotSegment("1,2", "gi");

/** True if some server reads a `..` segment in the path. Servers differ in where that leads. */
export const hasParentSegment = (path: string): boolean => PARENT_SEGMENT.test(path);

/** Counts the segments that some server reads as `.` or `..`. */
export const countDotSegments = (path: string): number => path.match(DOT_SEGMENTS)?.length ?? 0;

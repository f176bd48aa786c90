// Prepares a request's target for policies, routes and the app.
import { hasParentSegment } from "#agent/policy/match/path-readings.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import {
  isPlainPath,
  normalizeTarget,
  type PathNormalization,
} from "#agent/protocol/http1/normalize.ts";
import { REFUSED_DOT_SEGMENT } from "#agent/protocol/http1/parse-error.ts";

export interface PathReader {
  /** Absent: nothing reads the path. */
  readsPath?(head: RequestHead): boolean;
  /** True on the client's side, whose routes protect no app. */
  readonly isTransparent?: boolean;
}

/**
 * Runs normalizeTarget() at the mesh's level or by the default. Also rejects a path that is read and
 * still has a `..` segment, as in `..%2F`. Returns 0 or an error code.
 */
export function prepareTarget(
  head: RequestHead,
  level: PathNormalization | undefined,
  reader: PathReader,
): number {
  if (isPlainPath(head) || !reader.readsPath?.(head)) return normalizeTarget(head, level ?? "none");
  const code = normalizeTarget(head, level);
  return code === 0 && !reader.isTransparent && hasParentSegment(head.path)
    ? REFUSED_DOT_SEGMENT
    : code;
}

// Reads the recorded attributes of a request from its head, as a hash and as values.

import type { RequestAttributes } from "#agent/api/messages/call-record.ts";
import { RECORDED_METHOD, RECORDED_NAME } from "#agent/api/telemetry/recorded-calls.ts";
import { mixed, pathTemplate, templateHash } from "#agent/policy/match/path-template.ts";

/** See RequestHead. */
export interface RecordedHead {
  readonly bytes: Uint8Array;
  readonly methodStart: number;
  readonly methodEnd: number;
  readonly pathStart: number;
  readonly pathEnd: number;
  readonly queryEnd: number;
  readonly hostStart: number;
  readonly hostEnd: number;
  readonly nameBits: number;
  readonly targetForm: string;
  readonly scheme: "http" | "https";
  readonly method: string;
  readonly path: string;
  readonly authority: string;
}

/** More than any recorded method or host has. */
const HASHED_BYTES_MAX = 256;

/** Requests with different attributes share a hash, and so a counter, once in 2^32 pairs. */
export function requestHash(seed: number, head: RecordedHead): number {
  const { bytes, pathStart, pathEnd } = head;
  const flags = (head.queryEnd > pathEnd ? 256 : 0) | (head.scheme === "https" ? 512 : 0);
  let hash = mixedWord(mixedWord(seed, head.nameBits), flags | (bytes[pathStart] as number));
  hash = mixedBytes(hash, bytes, head.methodStart, head.methodEnd);
  hash = mixedBytes(hash, bytes, head.hostStart, head.hostEnd);
  return templateHash(hash, bytes, pathStart, pathEnd) ?? hash;
}

/** A multiplication alone never carries the high bits of a word into the low ones. */
function mixedWord(hash: number, word: number): number {
  const product = Math.imul(hash ^ word, 0x5bd1e995);
  return product ^ (product >>> 15);
}

function mixedBytes(seed: number, bytes: Uint8Array, start: number, end: number): number {
  const last = Math.min(end, start + HASHED_BYTES_MAX);
  let hash = mixed(seed, last - start);
  for (let at = start; at < last; at++) hash = mixed(hash, bytes[at] as number);
  return hash;
}

export function requestAttributes(head: RecordedHead): RequestAttributes {
  const { method, authority, scheme, nameBits, pathStart, pathEnd } = head;
  const template =
    templateHash(0, head.bytes, pathStart, pathEnd) === undefined
      ? undefined
      : pathTemplate(head.path);
  return {
    method: RECORDED_METHOD.test(method) ? method : undefined,
    path: head.targetForm === "asterisk" ? "*" : template,
    authority: RECORDED_NAME.test(authority) ? authority : undefined,
    scheme,
    hasQuery: head.queryEnd > pathEnd,
    nameBits,
  };
}

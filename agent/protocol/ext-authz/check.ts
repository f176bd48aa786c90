// What an outside authority is asked about, and what it may answer: the part that its two forms, gRPC and HTTP, share.
// https://www.envoyproxy.io/docs/envoy/latest/configuration/http/http_filters/ext_authz_filter
import type { RequestHead } from "../http1/head.ts";

export interface CheckedPeer {
  readonly address: string;
  readonly port: number;
  /** SPIFFE ID; undefined: not proven. */
  readonly identity: string | undefined;
}

export interface Check {
  readonly head: RequestHead;
  /** Path and query, as its app would get them now. */
  readonly target: string;
  /** The same of its fields, one for each line, without Host. Characters of values are bytes. */
  readonly fields: readonly Field[];
  readonly source: CheckedPeer;
  readonly destination: CheckedPeer;
  readonly wallMs: number;
  /** Headers that make the check a part of the request's trace. Absent: the workload is not traced. */
  readonly trace?: readonly Field[] | undefined;
  /** Where the authority wants to see it. */
  readonly body?: CheckedBody | undefined;
}

export interface CheckedBody {
  readonly content: Uint8Array;
  /** It goes on behind that. */
  readonly isPartial: boolean;
  /** gRPC: as bytes, not as a text. */
  readonly isRaw: boolean;
}
/** What says so in the headers that the authority sees. */
export const PARTIAL_BODY = "x-envoy-auth-partial-body";

/** Names in lower case. */
export type Field = readonly [name: string, value: string];

/** What a client sent that goes on to the app. It has no say in what the authority sees of its body. */
export function fieldsOf(head: RequestHead): readonly Field[] {
  const fields: Field[] = [];
  for (let i = 0; i < head.fieldCount; i++) {
    const name = head.name(i).toLowerCase();
    if (head.dropped[i] === 0 && i !== head.hostField && name !== PARTIAL_BODY)
      fields.push([name, head.value(i)]);
  }
  return fields;
}

/** What the authority changes of a message that passes. */
export interface FieldEdits {
  /** Each replaces all fields of its name. */
  readonly set: readonly Field[];
  /** Each is added beside those of its name. */
  readonly add: readonly Field[];
  readonly remove: readonly string[];
}

export interface QueryEdits {
  /** Each replaces all parameters of its name. */
  readonly set: readonly (readonly [name: string, value: string])[];
  readonly remove: readonly string[];
}

export type CheckResult =
  | {
      readonly is: "allowed";
      readonly request: FieldEdits;
      /** Added only to a field that the request has (Envoy's `append`). */
      readonly append: readonly Field[];
      readonly response: FieldEdits;
      readonly query?: QueryEdits | undefined;
    }
  | {
      readonly is: "denied";
      readonly status: number;
      readonly fields: readonly Field[];
      readonly body: string;
    };

export const NO_EDITS: FieldEdits = { set: [], add: [], remove: [] };

/** How a message is framed and where it goes is decided by who sends it on. */
const FRAMING = new Set([
  "host",
  "connection",
  "content-length",
  "expect",
  "http2-settings",
  "keep-alive",
  "proxy-connection",
  "te",
  "trailer",
  "transfer-encoding",
  "upgrade",
  "x-forwarded-client-cert",
]);
const NAME = /^[!#$%&'*+\-.^_`|~0-9a-z]{1,256}$/;
// biome-ignore lint/suspicious/noControlCharactersInRegex: control bytes are what this is about
const VALUE = /^[^\u0000-\u0008\u000a-\u001f\u007f]{0,65536}$/;

/** Whether an authority may set, add or remove it. */
export const isEditable = (name: string): boolean => NAME.test(name) && !FRAMING.has(name);
export const isFieldValue = (value: string): boolean => VALUE.test(value);

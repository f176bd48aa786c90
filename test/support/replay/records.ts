// Call records and resources for the tests of replay.

import type {
  CallGroup,
  CallRecord,
  ConnectionAttributes,
} from "#agent/api/messages/call-record.ts";
import { QUERY_NAMES } from "#agent/api/messages/queries.ts";
import { SESSION_PROTOCOL } from "#agent/api/session/session.ts";
import { HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";

export const RECORDING_HELLO = { features: [SESSION_PROTOCOL, ...QUERY_NAMES] };

/** A connection from an account to port 8080 of the workload `hello`. */
export const from = (
  account: string,
  parts: Partial<ConnectionAttributes> = {},
): ConnectionAttributes => ({
  side: "inbound",
  protocol: "http",
  workload: "default/hello",
  caller: `spiffe://mesh.test/ns/default/sa/${account}`,
  port: 8080,
  service: "hello.default.mesh",
  source: "10.0.0.9",
  isTls: false,
  serverName: "",
  ...parts,
});

/** Each path has 12 requests a second. */
export const getting = (connection: ConnectionAttributes, ...paths: string[]): CallGroup => ({
  connection,
  calls: paths.map((path) => ({
    request: {
      method: "GET",
      path,
      authority: "hello",
      scheme: "http",
      hasQuery: false,
      nameBits: 0,
    },
    count: 720,
    perSecond: 12,
    idleMs: 0,
  })),
});

export const recordOf = (...groups: CallGroup[]): CallRecord => ({
  groups,
  dropped: 0,
  overMs: 60_000,
});

export function headOf(target: string, fields = ""): RequestHead {
  const bytes = new TextEncoder().encode(
    `GET ${target} HTTP/1.1\r\nhost: hello.default.mesh\r\n${fields}\r\n`,
  );
  const head = new RequestHead();
  readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS);
  return head;
}

/** A resource of Istio's `security` or `networking` group. */
export const istio = (group: string, kind: string, spec: object) => ({
  apiVersion: `${group}.istio.io/v1`,
  kind,
  metadata: { name: "hello", namespace: "default" },
  spec,
});

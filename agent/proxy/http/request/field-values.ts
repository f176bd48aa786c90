// Evaluates Envoy's format operators in a route's header values
// (agent/contracts/logs/field-format.ts). Request operators are filled in when the request is
// forwarded, and response operators when the response arrives.

import { concat, readText } from "#agent/base/bytes.ts";
import { formatTime } from "#agent/base/format/time-format.ts";
import type { TlsFacts } from "#agent/base/net/tls-settings.ts";
import { certificatePart } from "#agent/contracts/filters/certificate-parts.ts";
import {
  addressIn,
  fillFormat,
  type Operator,
  portIn,
} from "#agent/contracts/logs/field-format.ts";
import { headerReader } from "#agent/policy/request-view.ts";
import type { HeaderEdit, HeaderField } from "#agent/policy/routing.ts";
import type { Head, RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { Peers } from "./access-record.ts";
import { rewrittenTarget } from "./rewrite.ts";
import {
  type FieldPlan,
  type ForwardPlan,
  fieldPlan,
  fieldsOf,
  type LocalReply,
} from "./traffic-plan.ts";

type Resolve = (operator: Operator, fields: EditedFields) => string | undefined;

/** A head with the edits so far applied. */
class EditedFields {
  readonly head: Pick<Head, "joined">;
  /** Set by rewrite(). */
  target: string | undefined;
  authority: string | undefined;
  readonly #changed: Map<string, string | undefined>;

  constructor(head: Pick<Head, "joined">, written: readonly HeaderField[] = []) {
    this.head = head;
    this.#changed = new Map(written);
  }

  get(name: string): string {
    return (this.#changed.has(name) ? this.#changed.get(name) : this.head.joined(name)) ?? "";
  }

  /** As in Envoy, the operators of response headers read the rewritten request. */
  rewrite({ rewrite, matches }: ForwardPlan, head: RequestHead): void {
    if (rewrite === undefined) return;
    this.authority = rewrite.authority;
    if (this.authority !== undefined) this.#changed.set("x-envoy-original-host", head.authority);
    if ((rewrite.uri ?? rewrite.uriRegex) === undefined) return;
    this.target = rewrittenTarget(rewrite, matches, head);
    this.#changed.set("x-envoy-original-path", head.target);
  }

  /** As in Envoy, removals apply before values are computed, and an empty value changes nothing. */
  edit(edit: HeaderEdit, resolve: Resolve): HeaderEdit {
    for (const name of edit.remove) this.#changed.set(name, undefined);
    const filled = edit.isFormat === true ? fill(edit, (one) => resolve(one, this), true) : edit;
    for (const [name, value] of filled.set) this.#changed.set(name, value);
    for (const [name, value] of filled.add) {
      const before = this.get(name);
      this.#changed.set(name, before === "" ? value : `${before},${value}`);
    }
    return filled;
  }
}

function fill(
  edit: HeaderEdit,
  resolve: (operator: Operator) => string | undefined,
  isLast: boolean,
): HeaderEdit {
  const filled = (fields: readonly HeaderField[]): HeaderField[] =>
    fields.flatMap(([name, format]) => {
      const value = fillFormat(format, resolve, isLast);
      return value === "" ? [] : [[name, value]];
    });
  const { remove } = edit;
  const fields = { remove, set: filled(edit.set), add: filled(edit.add) };
  return isLast ? fields : { ...fields, isFormat: true };
}

/** Properties of a request being forwarded. */
export interface RequestInfo {
  readonly head: RequestHead;
  /** Headers that the agent writes in place of the head's. */
  readonly written?: readonly HeaderField[];
  /** Adds the generated x-request-id to a head without one, so that an operator can read it. */
  addRequestId?(): void;
  readonly peers: Peers;
  /** `ADDRESS:PORT` of the original client. The port is 0 if a proxy reported the address. */
  readonly client: string;
  /** Set if the agent terminated TLS. */
  readonly tls: TlsFacts | undefined;
  readonly protocol: string;
  readonly wallMs: number;
  readonly route: string;
  /** This host's name in the mesh. */
  readonly host: string;
  readonly cluster: string | undefined;
}

export function fillPlan(plan: ForwardPlan, info: RequestInfo): ForwardPlan {
  const { formats } = plan;
  if (formats === undefined) return plan;
  const fields = new EditedFields(info.head, info.written);
  const resolve: Resolve = (operator, seen) => requestValue(operator, info, seen);
  const request = formats.map((edit) => fields.edit(edit, resolve));
  if (plan.responseEdits.some(({ isFormat }) => isFormat)) fields.rewrite(plan, info.head);
  const responseEdits = plan.responseEdits.map((edit) => fillEarly(edit, info, fields));
  return {
    ...plan,
    request: fieldPlan(request),
    response: fieldPlan(responseEdits),
    responseEdits,
  };
}

const fillEarly = (edit: HeaderEdit, info: RequestInfo, fields: EditedFields): HeaderEdit =>
  edit.isFormat === true ? fill(edit, (one) => requestValue(one, info, fields), false) : edit;

/** Fills in the header edits of a route's own reply. */
export function fillReply(
  edit: HeaderEdit,
  info: () => RequestInfo,
  status: number,
): readonly HeaderEdit[] {
  if (edit.isFormat !== true) return [edit];
  const known = info();
  const early = fillEarly(edit, known, new EditedFields(known.head, known.written));
  const response = { status, flags: "-", details: "direct_response", afterMs: 0, attempts: 0 };
  return finishEdits([early], { ...response, upstream: undefined });
}

/** Fills in header values for a request that has the headers `fields`. Omits empty ones. */
export function fillFields(
  formats: readonly HeaderField[],
  info: RequestInfo,
  fields: readonly HeaderField[],
): readonly HeaderField[] {
  const seen = new EditedFields({ joined: headerReader(fields).header });
  const edit = { set: formats, add: [], remove: [] };
  return fill(edit, (one) => requestValue(one, info, seen), true).set;
}

/** Returns undefined for a response operator. */
function requestValue(
  { name, argument }: Operator,
  info: RequestInfo,
  fields: EditedFields,
): string | undefined {
  const { head, peers, tls } = info;
  const { certificate } = tls ?? {};
  const direct = peers.downstreamAddress;
  const remote = info.client;
  switch (name) {
    case "QUERY_PARAM":
      return paramIn(head.query, argument);
    case "REQ":
    case "REQUEST_HEADER":
      return firstOf(argument, (header) => {
        if (header === "x-request-id") info.addRequestId?.();
        return pseudo(header, head, fields) ?? fields.get(header);
      });
    case "PROTOCOL":
      return info.protocol;
    case "START_TIME":
      return timeBy(argument, info.wallMs);
    case "DOWNSTREAM_REMOTE_ADDRESS":
      return remote;
    case "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT":
      return addressIn(remote);
    case "DOWNSTREAM_REMOTE_PORT":
      return portIn(remote);
    case "DOWNSTREAM_DIRECT_REMOTE_ADDRESS":
      return direct;
    case "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT":
      return addressIn(direct);
    case "DOWNSTREAM_DIRECT_REMOTE_PORT":
      return portIn(direct);
    case "DOWNSTREAM_LOCAL_ADDRESS":
      return peers.localAddress;
    case "DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT":
      return addressIn(peers.localAddress);
    case "DOWNSTREAM_LOCAL_PORT":
      return portIn(peers.localAddress);
    case "REQUESTED_SERVER_NAME":
      return peers.serverName ?? "";
    case "DOWNSTREAM_PEER_SUBJECT":
      return certificatePart(peers.certificate, "Subject");
    case "DOWNSTREAM_PEER_URI_SAN":
      return certificatePart(peers.certificate, "URI");
    case "DOWNSTREAM_PEER_DNS_SAN":
      return certificatePart(peers.certificate, "DNS");
    case "DOWNSTREAM_PEER_FINGERPRINT_256":
      return certificatePart(peers.certificate, "Hash");
    case "DOWNSTREAM_PEER_CERT":
      return certificatePart(peers.certificate, "Cert");
    case "DOWNSTREAM_PEER_ISSUER":
      return certificate?.issuer ?? "";
    case "DOWNSTREAM_PEER_SERIAL":
      return certificate?.serial ?? "";
    case "DOWNSTREAM_PEER_FINGERPRINT_1":
      return certificate?.sha1 ?? "";
    case "DOWNSTREAM_PEER_CERT_V_START":
      return timeBy(argument, certificate?.fromMs);
    case "DOWNSTREAM_PEER_CERT_V_END":
      return timeBy(argument, certificate?.untilMs);
    case "DOWNSTREAM_TLS_VERSION":
      return tls?.version ?? "";
    case "DOWNSTREAM_TLS_CIPHER":
      return tls?.cipher ?? "";
    case "ROUTE_NAME":
      return info.route;
    case "HOSTNAME":
      return info.host;
    case "UPSTREAM_CLUSTER":
      return info.cluster ?? "";
    default:
      return undefined;
  }
}

const timeBy = (format: string, atMs: number | undefined): string =>
  atMs === undefined ? "" : formatTime(format || "%Y-%m-%dT%H:%M:%E3SZ", new Date(atMs));

/** Returns the first parameter with that name. Both are percent-decoded, as in Envoy. */
function paramIn(query: string, name: string): string {
  const found = query.split("&").find((pair) => decoded(pair.split("=", 1)[0] ?? "") === name);
  return decoded(found?.replace(/^[^=]*=?/, "") ?? "");
}

/** Control bytes stay encoded. */
const decoded = (text: string): string =>
  text.replace(/(?:%(?!7f)[2-9a-f][0-9a-f])+/gi, (run) => {
    const bytes = Uint8Array.from(run.slice(1).split("%"), (hex) => Number.parseInt(hex, 16));
    return readText(bytes, 0, bytes.length);
  });

/** For `NAME?OTHER`, returns the first non-empty value. */
const firstOf = (argument: string, resolve: (name: string) => string): string =>
  argument
    .toLowerCase()
    .split("?")
    .map(resolve)
    .find((value) => value !== "") ?? "";

function pseudo(name: string, head: RequestHead, fields: EditedFields): string | undefined {
  if (name === ":path") return fields.target ?? head.target;
  if (name === ":method") return head.method;
  if (name === ":scheme") return head.scheme;
  return name === ":authority" || name === "host"
    ? (fields.authority ?? head.authority)
    : undefined;
}

// ---- responses

/** Properties of a response. */
export interface ResponseInfo {
  readonly status: number;
  /** Envoy response flags; `-` if there are none. */
  readonly flags: string;
  /** Envoy's response code details. */
  readonly details: string;
  /** Time since the request arrived. */
  readonly afterMs: number;
  /** Number of upstream attempts. */
  readonly attempts: number;
  /** `ADDRESS:PORT`. */
  readonly upstream: string | undefined;
}

const responseValue = ({ name }: Operator, response: ResponseInfo): string => {
  const { status, flags, upstream = "" } = response;
  if (name === "RESPONSE_CODE") return `${status}`;
  if (name === "RESPONSE_CODE_DETAILS") return response.details;
  if (name === "RESPONSE_DURATION") return `${Math.round(response.afterMs)}`;
  if (name === "UPSTREAM_REQUEST_ATTEMPT_COUNT") return `${response.attempts}`;
  if (name === "RESPONSE_FLAGS") return flags;
  if (name === "UPSTREAM_HOST" || name === "UPSTREAM_REMOTE_ADDRESS") return upstream;
  if (name === "UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT") return addressIn(upstream);
  return name === "UPSTREAM_REMOTE_PORT" ? portIn(upstream) : "";
};

/** Computes the header edits for an app's response. */
export function finishPlan(plan: FieldPlan, head: ResponseHead, response: ResponseInfo): FieldPlan {
  const fields = new EditedFields(head);
  const resolve: Resolve = (operator, seen) =>
    operator.name === "RESP" || operator.name === "RESPONSE_HEADER"
      ? firstOf(operator.argument, (name) => seen.get(name))
      : responseValue(operator, response);
  const made = fieldPlan((plan.late ?? []).map((edit) => fields.edit(edit, resolve)));
  return { drops: [...made.drops, ...plan.drops], tail: concat([made.tail, plan.tail]) };
}

/** Adds a plan's response headers to a reply that replaces its forwarding. */
export function withPlanHeaders(reply: LocalReply, { responseEdits }: ForwardPlan): LocalReply {
  const { status, flag: flags, details } = reply;
  const response = { status, flags, details, afterMs: 0, attempts: 0, upstream: undefined };
  return { ...reply, fields: fieldsOf(finishEdits(responseEdits, response)) };
}

/** Computes the header edits for a local reply. */
export const finishEdits = (
  edits: readonly HeaderEdit[],
  response: ResponseInfo,
): readonly HeaderEdit[] =>
  edits.map((edit) =>
    edit.isFormat === true ? fill(edit, (one) => responseValue(one, response), true) : edit,
  );

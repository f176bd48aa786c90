// What a route means for the bytes of a request, worked out once per route and source identity: fields to leave out and to append,
// in their final form; clusters instead of numbers.
import { bytesOf } from "../../../base/bytes.ts";
import type { Random } from "../../../base/clock.ts";
import type { RequestView } from "../../../policy/request-view.ts";
import type {
  Destination,
  Fault,
  ForwardAction,
  HeaderEdit,
  HeaderField,
  HeaderOps,
  HttpMatch,
  HttpRoute,
  RetryPolicy,
  Rewrite,
} from "../../../policy/routing.ts";
import type { Share } from "../../../resilience/fair-shares.ts";
import type { VersionCount } from "../../../resilience/rollout-guard.ts";
import type { Failure } from "../../upstream/failure.ts";
import type { Target } from "../../upstream/http-upstream.ts";
import type { UpstreamCluster } from "../../upstream/upstream-cluster.ts";

/** Fields of one direction: names that go, and whole lines that come. */
export interface FieldPlan {
  readonly drops: readonly string[];
  readonly tail: Uint8Array;
  /** Of a response: edits that need it, done before those (field-values.ts). */
  readonly late?: readonly HeaderEdit[];
}

/** Answered here, without an upstream. */
export interface LocalReply {
  readonly is: "answer";
  readonly status: number;
  readonly flag: string;
  readonly details: string;
  readonly body: string;
  /** In its place, for what is no text. */
  readonly bytes?: Uint8Array | undefined;
  /** To a gRPC client. Absent: what `status` is to one. */
  readonly grpcStatus?: number | undefined;
  readonly fields: readonly HeaderField[];
  /** Id of the decision that refused (agent/observe/logs/denial-log.ts); absent: it is no refusal. */
  readonly decision?: string | undefined;
}

export interface ForwardPlan {
  readonly is: "forward";
  /** Route name, for the access log. */
  readonly name: string;
  /** The route's. */
  readonly statPrefix?: string | undefined;
  /** Undefined: it does not exist (503, NC). */
  readonly cluster: UpstreamCluster | undefined;
  /** Always this endpoint; undefined: as the balancer says. */
  readonly pinned: Target | undefined;
  readonly request: FieldPlan;
  /** Edits of the request that are made anew for each (field-values.ts), in the place of `request`. */
  readonly formats?: readonly HeaderEdit[] | undefined;
  readonly response: FieldPlan;
  /** The same as edits, which an answer of ours in the app's place has too. */
  readonly responseEdits: readonly HeaderEdit[];
  /** The request as policies saw it, where that is not as it came. */
  readonly changed?: (request: RequestView) => RequestView;
  readonly timeoutMs: number | undefined;
  readonly retry: RetryPolicy | undefined;
  /** `target`: path and query, where they are known already. */
  readonly rewrite: (Rewrite & { readonly target?: string }) | undefined;
  /** The caller's, of an app whose capacity is divided. */
  readonly share: Share | undefined;
  /** Where a Rollout compares this version with another. */
  readonly version?: VersionCount | undefined;
  /** The route's. */
  readonly matches: readonly HttpMatch[];
  readonly fault: Fault | undefined;
  /** Address of the client, as trusted proxies say. Of a plan for one request. Absent: where its connection comes from. */
  readonly source?: string | undefined;
  /** What else gets this request's bytes. Of a plan for one request. */
  readonly copies?: readonly MirrorSink[] | undefined;
}

export interface MirrorSink {
  /** Bytes of the request, as they are sent: its whole head first. */
  add(bytes: Uint8Array, start: number, end: number): void;
  /** No more will come, and the request is not whole. */
  abort(): void;
}

const NO_FIELDS: FieldPlan = { drops: [], tail: new Uint8Array(0) };
const NO_EDITS: readonly HeaderEdit[] = [];

/** `line`: with its CRLF. */
export const withField = (plan: FieldPlan = NO_FIELDS, line: string): FieldPlan => ({
  ...plan,
  tail: Uint8Array.from([...plan.tail, ...bytesOf(line)]),
});

/** Everything as it comes, to one cluster. */
export const plainPlan = (
  name: string,
  cluster: UpstreamCluster | undefined,
  options: { pinned?: Target | undefined; share?: Share | undefined } = {},
): ForwardPlan => ({
  is: "forward",
  name,
  cluster,
  pinned: options.pinned,
  share: options.share,
  request: NO_FIELDS,
  response: NO_FIELDS,
  responseEdits: NO_EDITS,
  timeoutMs: undefined,
  retry: undefined,
  rewrite: undefined,
  matches: [],
  fault: undefined,
});

export function forwardPlan(
  route: HttpRoute,
  action: ForwardAction,
  destination: Destination,
  cluster: UpstreamCluster | undefined,
): ForwardPlan {
  const requestEdits = editsOf(route, action, destination, "request");
  const responseEdits = editsOf(route, action, destination, "response");
  const isMade = [...requestEdits, ...responseEdits].some(({ isFormat }) => isFormat === true);
  return {
    is: "forward",
    name: route.name,
    statPrefix: route.statPrefix,
    cluster,
    pinned: undefined,
    share: undefined,
    request: isMade ? NO_FIELDS : fieldPlan(requestEdits),
    formats: isMade ? requestEdits : undefined,
    response: fieldPlan(responseEdits),
    responseEdits,
    timeoutMs: action.timeoutMs,
    retry: action.retry,
    rewrite: rewriteFor(action, destination),
    matches: route.matches,
    fault: action.fault,
  };
}

/** The route's word goes first. */
const rewriteFor = ({ rewrite }: ForwardAction, { authority }: Destination): Rewrite | undefined =>
  authority === undefined || rewrite?.authority !== undefined ? rewrite : { ...rewrite, authority };

/** For one request: its response has these fields, whatever the app and the route say. */
export function withResponseFields(plan: ForwardPlan, set: readonly HeaderField[]): ForwardPlan {
  return set.length === 0 ? plan : withResponseEdit(plan, { set, add: [], remove: [] });
}

export function withResponseEdit(plan: ForwardPlan, edit: HeaderEdit): ForwardPlan {
  const responseEdits = [...plan.responseEdits, edit];
  return { ...plan, response: fieldPlan(responseEdits), responseEdits };
}

export const localReply = (failure: Failure, fields: readonly HeaderField[] = []): LocalReply => ({
  is: "answer",
  status: failure.status,
  flag: failure.flag,
  details: failure.details,
  body: failure.body,
  fields,
});

/** For how long the route's fault holds this request up; 0: not at all. */
export function delayOf({ fault }: ForwardPlan, random: Random): number {
  const delay = fault?.delay;
  if (delay === undefined) return 0;
  return random.unit() * 100 < delay.percent ? delay.ms : 0;
}

/** A value that ended its line would begin a field of its own. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: control bytes are what this is about
const CONTROL = /[\u0000-\u0008\u000a-\u001f\u007f]/g;

/** In the order in which they are done. Where a route has one destination, Istio makes one edit of both; where it has several, the
 *  route's edit comes last. */
function editsOf(
  { headers }: HttpRoute,
  { destinations }: ForwardAction,
  destination: Destination,
  side: keyof HeaderOps,
): readonly HeaderEdit[] {
  const [ofRoute, own] = [headers[side], destination.headers[side]];
  if (destinations.length > 1) return [own, ofRoute];
  const isFormat = ofRoute.isFormat ?? own.isFormat;
  return [
    {
      ...(isFormat === undefined ? {} : { isFormat }),
      remove: [...ofRoute.remove, ...own.remove],
      set: [...ofRoute.set, ...own.set],
      add: [...ofRoute.add, ...own.add],
    },
  ];
}

export function fieldPlan(given: readonly HeaderEdit[]): FieldPlan {
  const edits = given.map(withoutClientCert);
  if (edits.every(isEmpty)) return NO_FIELDS;
  if (edits.some(({ isFormat }) => isFormat === true)) return { ...NO_FIELDS, late: edits };
  const text = fieldsOf(edits)
    .map(([name, value]) => `${name}: ${value.replace(CONTROL, " ")}\r\n`)
    .join("");
  return { drops: edits.flatMap(dropsOf), tail: bytesOf(text) };
}

/** Apps believe that field, so agents alone write it; a route may take it out. */
function withoutClientCert(edit: HeaderEdit): HeaderEdit {
  const isOthers = ([name]: HeaderField) => name.toLowerCase() !== "x-forwarded-client-cert";
  return { ...edit, set: edit.set.filter(isOthers), add: edit.add.filter(isOthers) };
}

/** What an edit takes out before it adds its own. */
const dropsOf = ({ remove, set }: HeaderEdit): string[] =>
  [...remove, ...set.map(([name]) => name)].map((name) => name.toLowerCase());

/** The fields that these edits leave behind, one after another; names in lower case. Of one name that an edit sets twice, the last value stays. */
export function fieldsOf(edits: readonly HeaderEdit[]): HeaderField[] {
  let fields: HeaderField[] = [];
  for (const edit of edits) {
    const drops = dropsOf(edit);
    const set = new Map(edit.set.map(([name, value]) => [name.toLowerCase(), value]));
    const added = edit.add.map(([name, value]): HeaderField => [name.toLowerCase(), value]);
    fields = [...fields.filter(([name]) => !drops.includes(name)), ...set, ...added];
  }
  return fields;
}

const isEmpty = (edit: HeaderEdit): boolean =>
  edit.set.length === 0 && edit.add.length === 0 && edit.remove.length === 0;

// Generates the seeded changes. A seed selects the kind, the service and the values.
import { SeededRandom } from "#agent/base/clock.ts";
import {
  allow,
  CALLERS,
  concurrencyLimit,
  type Document,
  deny,
  destinationRule,
  from,
  lua,
  peerAuthentication,
  rateLimit,
  route,
  SERVICES,
  type Service,
  split,
} from "./documents.ts";

export interface Change {
  readonly seed: number;
  readonly isBad: boolean;
  readonly kind: string;
  readonly document: Document;
  /** The operator intends the refusals, and confirms them with `--yes`. */
  readonly isConfirmed: boolean;
}

/** `between` returns a seeded integer, with both ends included. */
type Generator = (service: Service, between: (min: number, max: number) => number) => Document;

const operation = (fields: object) => ({ to: [{ operation: fields }] });
const tenant = (name: string) => ({ when: [{ key: "request.headers[x-tenant]", values: [name] }] });
const percent = (value: number) => ({ percentage: { value } });
const perSecond = (requests: number) => ({ limits: [{ name: "all", requests, per: "1s" }] });
const IF_POST = 'if handle:headers():get(":method") == "POST" then';

const BAD: Readonly<Record<string, Generator>> = {
  "policy: misspelt account": (s) => allow(s, from(CALLERS[s].map((one) => `${one}x`))),
  "policy: forgotten caller": () => allow("ratings", from(["reviews"])),
  "policy: forgotten method": (s) => allow(s, operation({ methods: ["GET"] })),
  "policy: denied path": (s) => deny(s, operation({ paths: ["/api/items/*"] })),
  "policy: wrong header value": (s) => allow(s, tenant("acne")),
  "policy: header rule hits one host": () =>
    deny("ratings", { ...from(["batch"]), ...tenant("acme") }),
  "route: no match": (s) => route(s, { match: [{ uri: { prefix: "/api/items" } }] }),
  "route: wrong header match": (s) =>
    route(s, { match: [{ headers: { "x-tenant": { exact: "acne" } } }] }),
  "route: wrong rewrite": (s) =>
    route(s, { match: [{ uri: { prefix: "/api/" } }], rewrite: { uri: "/" } }),
  "route: removed header": (s) => route(s, { headers: { request: { remove: ["x-tenant"] } } }),
  "route: injected errors": (s, n) =>
    route(s, { fault: { abort: { httpStatus: 503, ...percent(n(15, 60)) } } }),
  "route: injected delay": (s, n) =>
    route(s, { fault: { delay: { fixedDelay: `${n(800, 6_000)}ms`, ...percent(n(30, 100)) } } }),
  "subset: no endpoints": (s) => destinationRule(s, undefined, "1"),
  "subset: selects the broken version": () => destinationRule("reviews", undefined, "v3"),
  "subset: weight to the broken version": (_, n) => split("v3", n(10, 50)),
  "tls: client sends plaintext": (s) => destinationRule(s, { tls: { mode: "DISABLE" } }),
  "tls: client originates TLS": (s) => destinationRule(s, { tls: { mode: "SIMPLE" } }),
  "tls: server disables mTLS": (s) => peerAuthentication(s, { mtls: { mode: "DISABLE" } }),
  "timeout: too short": (s, n) => route(s, { timeout: `${n(1, 20)}ms` }),
  "timeout: tries too short": (s, n) =>
    route(s, { retries: { attempts: 1, perTryTimeout: `${n(1, 8)}ms` } }),
  "limit: rate too low": (s, n) => rateLimit(s, perSecond(n(1, 15))),
  "limit: concurrency too low": (s) =>
    concurrencyLimit(s, { maxRequests: 1, queue: { maxRequests: 1, timeout: "1ms" } }),
  "plug-in: rejects a method": (s, n) =>
    lua(s, `${IF_POST} handle:respond({[":status"] = "${[400, 403, 500][n(0, 2)]}"}, "") end`),
  "plug-in: removes a header": (s) => lua(s, 'handle:headers():remove("x-tenant")'),
  "plug-in: replaces the path": (s) =>
    lua(s, `${IF_POST} handle:headers():replace(":path", "/orders") end`),
};

const GOOD: Readonly<Record<string, Generator>> = {
  "policy: another account": (s) => allow(s, from([...CALLERS[s], "ratings"])),
  "policy: the used methods": (s) => allow(s, operation({ methods: ["GET", "POST"] })),
  "policy: unused path denied": (s) => deny(s, operation({ paths: ["/admin/*"] })),
  "policy: right header value": (s) => allow(s, tenant("acme")),
  "policy: caller denied on purpose": (s, n) => deny(s, from([CALLERS[s].at(n(-1, 0)) ?? ""])),
  "policy: method denied on purpose": (s) => deny(s, operation({ methods: ["POST"] })),
  "route: prefix match": (s) => route(s, { match: [{ uri: { prefix: "/api/" } }] }),
  "route: added header": (s, n) =>
    route(s, { headers: { request: { set: { "x-release": `${n(1, 99)}` } } } }),
  "route: retries": (s, n) => route(s, { retries: { attempts: n(1, 3), retryOn: "5xx" } }),
  "route: mirror to the broken version": () =>
    route("reviews", { mirror: { host: "reviews", subset: "v3" } }),
  "subset: weight to a healthy version": (_, n) => split("v2", n(5, 95)),
  "subset: selects a healthy version": () => destinationRule("reviews", undefined, "v2"),
  "subset: another load balancer": (s) =>
    destinationRule(s, { loadBalancer: { consistentHash: { httpHeaderName: "x-tenant" } } }),
  "tls: STRICT": (s) => peerAuthentication(s, { mtls: { mode: "STRICT" } }),
  "tls: ISTIO_MUTUAL": (s) => destinationRule(s, { tls: { mode: "ISTIO_MUTUAL" } }),
  "timeout: ample": (s, n) => route(s, { timeout: `${n(2, 30)}s` }),
  "limit: ample rate": (s, n) => rateLimit(s, perSecond(n(200, 5_000))),
  "limit: ample concurrency": (s, n) => concurrencyLimit(s, { maxRequests: n(50, 500) }),
  "plug-in: adds a header": (s, n) => lua(s, `handle:headers():add("x-build", "${n(1, 99)}")`),
  "plug-in: rejects an unused method": (s) =>
    lua(s, `${IF_POST.replace("POST", "PUT")} handle:respond({[":status"] = "405"}, "") end`),
};

/** Even seeds are bad, and odd seeds are good. Consecutive seeds go through all kinds. */
export function changeOf(seed: number): Change {
  const random = new SeededRandom(Math.imul(seed + 1, 0x9e37_79b1));
  const between = (min: number, max: number) => min + Math.floor(random.unit() * (max - min + 1));
  const isBad = seed % 2 === 0;
  const kinds = Object.entries(isBad ? BAD : GOOD);
  const [kind, generate] = kinds[(seed >> 1) % kinds.length] as [string, Generator];
  const document = generate(SERVICES[between(0, 1)] as Service, between);
  return { seed, isBad, kind, document, isConfirmed: kind.endsWith("on purpose") };
}

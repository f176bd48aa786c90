// The loads of the tenant `shop`, and the calls of the tenant `bank`.
import { parseWrk } from "#test/bench/measure.ts";
import { write } from "#test/bench/peers.ts";
import { resource } from "#test/bench/production/scenario.ts";
import { userTokens } from "#test/bench/production/tokens.ts";
import { program } from "#test/bench/programs.ts";
import { type Routes, TENANTS, type Tenant } from "./tenants.ts";

export interface Load {
  readonly title: string;
  /** Runs for about `seconds`. */
  command(routes: Routes, seconds: number): readonly string[];
  /** Reads the command's output. Returns the completed requests a second. */
  rate(output: string, seconds: number): number;
  /** What bank calls meanwhile. Default: its app, on one connection. */
  readonly bankCalls?: "resolver" | "gateway" | "new connections";
  /** Policies of shop's app, which stay for the later loads. */
  resources?(): readonly object[];
}

/** The arguments of wrk and h2load that reach a tenant's app through the gateway, if there is one. */
export const viaGateway = ({ gateway, apps }: Routes, tenant: Tenant, header: string) => [
  "-H",
  `${header}: ${tenant}.example`,
  `${gateway ?? apps[tenant]}/`,
];

function wrkLoad(title: string, connections: number, args: (routes: Routes) => string[]): Load {
  return {
    title,
    // wrk takes only whole seconds, but also prints its result after an interrupt.
    command: (routes, seconds) => [
      ...["timeout", "--foreground", "-s", "INT", `${seconds}`, "wrk", "-t1", `-c${connections}`],
      ...["-d60", "--timeout", "60", ...args(routes)],
    ],
    rate(output) {
      const { errors, perSecond } = parseWrk(output);
      if (errors !== undefined) throw new Error(`${title}: ${errors}`);
      return perSecond;
    },
  };
}

function h2Load(title: string, args: (routes: Routes) => string[]): Load {
  return {
    title,
    command: (routes, seconds) => ["h2load", `-D${Math.round(seconds * 1_000)}ms`, ...args(routes)],
    rate: (output, seconds) => Number(/(\d+) 2xx/.exec(output)?.[1]) / seconds,
  };
}

function datagrams(title: string, perSecond: number, to: "resolver" | "udp", sockets = 16): Load {
  return {
    title,
    command: (routes, seconds) =>
      program("dns", "query", ...routes[to], `${perSecond}`, `${seconds}`, `${sockets}`),
    rate: (output, seconds) => (output.match(/^\d/gm)?.length ?? 0) / seconds,
  };
}

const page = ({ apps }: Routes) => [`${apps.shop}/`];
const download = ({ apps }: Routes) => [`${apps.shop}/1m`];
const compressed = (routes: Routes) => ["-H", "accept-encoding: gzip", ...download(routes)];

export const LOADS: readonly Load[] = [
  wrkLoad("256 busy connections", 256, page),
  wrkLoad("32 downloads of 1 MB", 32, download),
  wrkLoad("4 compressed downloads", 4, compressed),
  wrkLoad("32 compressed downloads", 32, compressed),
  { ...datagrams("10,000 DNS lookups/s", 10_000, "resolver"), bankCalls: "resolver" },
];

/** Makes a policy apply to shop's app. */
const inShop = (document: { spec?: object }): object => ({
  ...document,
  metadata: { name: "load", namespace: "shop" },
  spec: { ...document.spec, selector: { matchLabels: { app: "app" } } },
});
const LOOP =
  "function envoy_on_request(handle) local x = 0 for i = 1, 1e6 do x = x + i % 7 end end";

const ONE_BYTE_CHUNKS = String.raw`local head = wrk.format("PUT", "/", { Host = "app", ["Transfer-Encoding"] = "chunked" })
local text = head .. string.rep("1\r\nx\r\n", 1e4) .. "0\r\n\r\n"
function request() return text end`;
const LARGE_HEADERS = 'for i = 1, 90 do wrk.headers["x-" .. i] = string.rep("x", 600) end';

/** nginx has no h2c on its undeclared port. */
const withoutH2c = ({ gateway }: Routes) => (gateway === undefined ? ["--h1"] : []);

/** Each token has another signature, so no cache helps. */
function forgedTokens(): Load {
  let tokens: ReturnType<typeof userTokens> | undefined;
  let script = "";
  return {
    ...wrkLoad("Invalid tokens", 64, (routes) => ["-s", script, ...page(routes)]),
    rate: (output) => parseWrk(output).perSecond,
    resources() {
      tokens ??= userTokens(1);
      const [token = ""] = tokens.requests?.headers?.["Authorization"] ?? [];
      const forged = `"${token.slice(0, -12)}" .. math.random(1e9, 2e9) .. "AA"`;
      script = write(
        "tokens.lua",
        `function request() return wrk.format("GET", "/", { Authorization = ${forged} }) end`,
      );
      return tokens.resources?.({ a: "", b: "" }).map(inShop) ?? [];
    },
  };
}

export const FURTHER_LOADS: readonly Load[] = [
  wrkLoad("New connections, 64 at once", 64, (routes) => [
    "-H",
    "connection: close",
    ...page(routes),
  ]),
  {
    title: "Refused connects, 256 at once",
    command: ({ closed }, seconds) => program("refused", ...closed, "256", `${seconds}`),
    rate: (output, seconds) => Number(output) / seconds,
    bankCalls: "new connections",
  },
  h2Load("800 HTTP/2 streams", (routes) => [
    ...withoutH2c(routes),
    ...["-c4", "-m200", ...page(routes)],
  ]),
  h2Load("800 pipelined requests", (routes) => ["--h1", "-c16", "-m50", ...page(routes)]),
  wrkLoad("32 uploads of 1 MB", 32, (routes) => [
    ...["-s", write("upload.lua", 'wrk.method = "PUT" wrk.body = string.rep("x", 1e6)')],
    ...page(routes),
  ]),
  wrkLoad("8 uploads in one-byte chunks", 8, (routes) => [
    ...["-s", write("chunks.lua", ONE_BYTE_CHUNKS)],
    ...page(routes),
  ]),
  wrkLoad("64 requests with 54 KB of headers", 64, (routes) => [
    ...["-s", write("headers.lua", LARGE_HEADERS)],
    ...page(routes),
  ]),
  {
    title: "16 iperf3 streams (a request is 1 MB)",
    command: ({ iperf: [address, port] }, seconds) => [
      ...["iperf3", "-J", "-P16", "-c", address, "-p", port, "-t", `${Math.ceil(seconds)}`],
    ],
    rate: (output) => JSON.parse(output).end.sum_received.bits_per_second / 8e6,
  },
  datagrams("30,000 datagrams/s", 30_000, "udp"),
  datagrams("The same from 500 sockets", 30_000, "udp", 500),
  {
    title: "DNS lookups without a pause",
    command: ({ resolver }, seconds) =>
      program("dns", "flood", ...resolver, "0", `${seconds}`, "900"),
    rate: (output, seconds) => Number(output) / seconds,
    bankCalls: "resolver",
  },
  {
    title: "Datagrams from new ports, 64 at once",
    command: ({ udp }, seconds) => program("new-ports", ...udp, "64", `${seconds}`),
    rate: (output, seconds) => Number(output) / seconds,
  },
  {
    ...h2Load("800 denied HTTP/2 streams", (routes) => [
      ...withoutH2c(routes),
      ...["-c4", "-m200", `${routes.apps.shop}/403`],
    ]),
    rate: (output, seconds) => Number(/(\d+) 4xx/.exec(output)?.[1]) / seconds,
    resources: () => [
      inShop(
        resource("security.istio.io/v1", "AuthorizationPolicy", "", {
          action: "DENY",
          rules: [{ to: [{ operation: { paths: ["/403"], ports: [`${TENANTS.shop.port}`] } }] }],
        }),
      ),
    ],
  },
  {
    ...h2Load("800 streams that retry 10 times", (routes) => [
      ...withoutH2c(routes),
      ...["-c4", "-m200", `${routes.apps.shop}/503`],
    ]),
    rate: (output, seconds) => Number(/(\d+) 5xx/.exec(output)?.[1]) / seconds,
    resources: () => [
      {
        ...resource("networking.istio.io/v1", "VirtualService", "", {
          hosts: ["app.shop.mesh"],
          http: [
            {
              route: [{ destination: { host: "app.shop.mesh" } }],
              retries: { attempts: 10, retryOn: "5xx", backoff: "1ms" },
            },
          ],
        }),
        metadata: { name: "retries", namespace: "shop" },
      },
    ],
  },
  {
    ...wrkLoad("256 connections at a shared gateway", 256, (routes) =>
      viaGateway(routes, "shop", "Host"),
    ),
    bankCalls: "gateway",
  },
  forgedTokens(),
  {
    ...wrkLoad("A Lua loop in each request", 32, page),
    resources: () => [
      inShop(
        resource("extensions.istio.io/v1alpha1", "TrafficExtension", "", {
          lua: { inlineCode: LOOP },
        }),
      ),
    ],
  },
];

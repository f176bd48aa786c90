// A fixture for external authorization (ext_authz): a local app, its agent, and a provider that the
// test controls.

import type { Authorization, AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { withoutLoops } from "#agent/policy/compile/workloads/ext-authz.ts";
import type { ExtAuthzProvider } from "#agent/policy/ext-authz-provider.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { HostResolver } from "#agent/policy/match/hosts.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { bytesOfLatin1 } from "#test/support/http/naive-http1.ts";
import { Hop, OK, respondEach } from "#test/support/http/one-hop.ts";
import { cluster, endpoint, serverWorkload, service } from "./mesh-fixture.ts";

export const GET = "GET /a?b HTTP/1.1\r\nhost: shop\r\nx-role: admin\r\nauthorization: me\r\n\r\n";
export const MATCH_ALL: AuthorizationRule = { from: [], to: [], when: [] };
export const COMMON = { address: "240.240.0.9", port: 9000, timeoutMs: 1_000, failsOpen: false };
export const httpProvider = (
  name = "gate",
  more: Partial<ExtAuthzProvider> = {},
): ExtAuthzProvider =>
  ({
    ...COMMON,
    name,
    host: "gate.default.mesh",
    statusOnError: 403,
    form: "http",
    pathPrefix: "/check",
    includedHeaders: ["authorization"],
    added: [],
    toUpstreamOnAllow: ["x-*"],
    toClientOnAllow: ["set-cookie"],
    toClientOnDeny: [],
    ...more,
  }) as ExtAuthzProvider;

export interface ExtAuthzFixture {
  readonly hop: Hop;
  /** The provider's end of each connection, with the check requests that it received. */
  readonly checks: TextEnd[];
}

/** Starts a local app whose requests are authorized by an ext_authz provider on 10.0.0.9. */
export function withExtAuthz(
  checkResponse: string | undefined | ((check: TextEnd) => void),
  provider: ExtAuthzProvider = httpProvider(),
  rules: Partial<Authorization> = {},
  more: Partial<LocalWorkload> = {},
  appResponse = OK,
): ExtAuthzFixture {
  const hop = new Hop(respondEach(appResponse), { way: "inbound", accessLog: "on" });
  const checks: TextEnd[] = [];
  hop.mesh.fabric.host("10.0.0.9").listen(9000, (stream) => {
    const end = new TextEnd().attach(stream);
    checks.push(end);
    end.onText = () => {
      if (typeof checkResponse === "function") checkResponse(end);
      else if (checkResponse !== undefined && end.text.includes("\r\n\r\n"))
        end.send(bytesOfLatin1(checkResponse));
    };
  });
  const policy = { policy: "default/asks", rules: [MATCH_ALL] };
  const extAuthz = [{ provider, policies: [policy] }];
  const port = { port: 9000, name: "http", protocol: "http", tcpRoutes: [], cluster: 1 } as const;
  const gate = service({
    host: "gate.default.mesh",
    name: "gate",
    names: ["gate.default.mesh", "gate"],
    vip4: "240.240.0.9",
    ports: [{ ...port, httpRoutes: [] }],
  });
  const [route] = service().ports[0]?.httpRoutes ?? [];
  if (route?.action.is !== "forward") throw new Error("the fixture has a route");
  const destinations = route.action.destinations.map((one) => ({ ...one, cluster: 1 }));
  const toGate = { ...route, action: { ...route.action, destinations } };
  const services = [service(), { ...gate, ports: [{ ...port, httpRoutes: [toGate] }] }];
  const given: Authorization = { deny: [], allow: [], extAuthz, ...rules };
  const authorization = withoutLoops(given, serverWorkload(more).ports, {
    extAuthzProviders: new Map(given.extAuthz?.map((one) => [one.provider.name, one.provider])),
    hosts: new HostResolver(services),
  });
  hop.mesh.swapServer({
    services,
    clusters: [cluster(), cluster({ name: "gate", service: 1, port: 9000, endpoints: [1] })],
    endpoints: [
      endpoint(0),
      endpoint(1, { id: "gate", address: "10.0.0.9", port: 9000, mesh: undefined }),
    ],
    workloads: [serverWorkload({ authorization, ...more })],
  });
  return { hop, checks };
}

/** All text that the provider received, over all connections. */
export const checkText = (checks: readonly TextEnd[]): string =>
  checks.map(({ text }) => text).join("");
export const allows = (fields = "") => `HTTP/1.1 200 OK\r\n${fields}content-length: 0\r\n\r\n`;
export const denies =
  "HTTP/1.1 302 Found\r\nlocation: /login\r\ncontent-type: text/html\r\ncontent-length: 2\r\n\r\ngo";
export const post = (fields: string, body = "") =>
  `POST /b HTTP/1.1\r\nhost: shop\r\n${fields}\r\n\r\n${body}`;
export const providerWithBody = (allowsPartial = false): ExtAuthzProvider =>
  httpProvider("gate", { body: { bytesMax: 8, allowsPartial, isRaw: false } });

// Requests that an outside authority decides about: a local app, its agent, and an authority that is the test's.

import type {
  Authorization,
  AuthorizationRule,
} from "../../../agent/policy/authorization-rules.ts";
import { withoutLoops } from "../../../agent/policy/compile/workloads/ext-authz.ts";
import type { Authority } from "../../../agent/policy/ext-authz-provider.ts";
import type { LocalWorkload } from "../../../agent/policy/local-workload.ts";
import { HostBook } from "../../../agent/policy/match/hosts.ts";
import { TextEnd } from "../base/text-stream.ts";
import { bytesOfLatin1 } from "../http/naive-http1.ts";
import { answerEach, Hop, OK } from "../http/one-hop.ts";
import { cluster, endpoint, serverWorkload, service } from "./mesh-fixture.ts";

export const GET = "GET /a?b HTTP/1.1\r\nhost: shop\r\nx-role: admin\r\nauthorization: me\r\n\r\n";
export const EVERYBODY: AuthorizationRule = { from: [], to: [], when: [] };
export const COMMON = { address: "240.240.0.9", port: 9000, timeoutMs: 1_000, failsOpen: false };
export const asksHttp = (name = "gate", more: Partial<Authority> = {}): Authority =>
  ({
    ...COMMON,
    name,
    host: "gate.default.mesh",
    statusOnError: 403,
    form: "http",
    pathPrefix: "/check",
    shown: ["authorization"],
    added: [],
    toUpstreamOnAllow: ["x-*"],
    toClientOnAllow: ["set-cookie"],
    toClientOnDeny: [],
    ...more,
  }) as Authority;

export interface Asked {
  readonly hop: Hop;
  /** What the authority was sent, a text for each connection. */
  readonly questions: TextEnd[];
}

/** A local app whose callers an authority on 10.0.0.9 decides about. */
export function guarded(
  answer: string | undefined | ((question: TextEnd) => void),
  authority: Authority = asksHttp(),
  rules: Partial<Authorization> = {},
  more: Partial<LocalWorkload> = {},
  says = OK,
): Asked {
  const hop = new Hop(answerEach(says), { way: "inbound", accessLog: "on" });
  const questions: TextEnd[] = [];
  hop.mesh.fabric.host("10.0.0.9").listen(9000, (stream) => {
    const end = new TextEnd().attach(stream);
    questions.push(end);
    end.onText = () => {
      if (typeof answer === "function") answer(end);
      else if (answer !== undefined && end.text.includes("\r\n\r\n"))
        end.send(bytesOfLatin1(answer));
    };
  });
  const policy = { policy: "default/asks", rules: [EVERYBODY] };
  const outside = [{ authority, policies: [policy] }];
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
  const given: Authorization = { deny: [], allow: [], outside, ...rules };
  const authorization = withoutLoops(given, serverWorkload(more).ports, {
    authorities: new Map(given.outside?.map((one) => [one.authority.name, one.authority])),
    hosts: new HostBook(services),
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
  return { hop, questions };
}

/** On whatever connection. */
export const said = (questions: readonly TextEnd[]): string =>
  questions.map(({ text }) => text).join("");
export const allows = (fields = "") => `HTTP/1.1 200 OK\r\n${fields}content-length: 0\r\n\r\n`;
export const denies =
  "HTTP/1.1 302 Found\r\nlocation: /login\r\ncontent-type: text/html\r\ncontent-length: 2\r\n\r\ngo";
export const post = (fields: string, body = "") =>
  `POST /b HTTP/1.1\r\nhost: shop\r\n${fields}\r\n\r\n${body}`;
export const seesBody = (allowsPartial = false): Authority =>
  asksHttp("gate", { body: { bytesMax: 8, allowsPartial, isRaw: false } });

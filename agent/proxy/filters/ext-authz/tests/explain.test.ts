// Property test: for any policies, call and provider responses, the agent checks the providers that
// `explain` names and reaches its verdict.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { explain } from "#agent/policy/explain/explain.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";
import { ALPN_HTTP } from "#agent/proxy/upstream/mesh-alpn.ts";
import { propertyRuns, sampleSize } from "#test/support/base/full-tier.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { allows, denies, withExtAuthz } from "#test/support/mesh/ext-authz-fixture.ts";
import { SERVER_ID, SERVER_NAME, serverWith } from "#test/support/mesh/mesh-fixture.ts";
import {
  anyRequest,
  caller,
  compiled,
  explainQuery,
  extAuthzPolicies,
  OPAQUE,
  type Policies,
  PROVIDERS,
} from "#test/support/policy/policy-calls.ts";

const BEHAVIOURS = {
  allows: allows(),
  denies,
  fails: "HTTP/1.1 500 no\r\ncontent-length: 0\r\n\r\n",
};
type Behaviours = Readonly<Record<string, keyof typeof BEHAVIOURS>>;
const behaviour = fc.constantFrom<keyof typeof BEHAVIOURS>("allows", "allows", "denies", "fails");
/** Excludes requests with an end user, which would need a token. */
const requests = anyRequest.filter((one) => one !== OPAQUE && one.user === undefined);

const textOf = ({ method, path, authority, header }: RequestView): string => {
  const fields = ["x-team", "x-forwarded-for"].flatMap((name) => {
    const value = header(name);
    return value === undefined ? [] : [`${name}: ${value}\r\n`];
  });
  return `${method} ${path} HTTP/1.1\r\nhost: ${authority}\r\n${fields.join("")}\r\n`;
};

/**
 * Predicts from `explain` which providers the agent checks, and the status that the client gets.
 */
function predicted({ verdict, notes }: ReturnType<typeof explain>, behaviours: Behaviours) {
  const names: string[] = [];
  for (const { name, failsOpen } of PROVIDERS) {
    const note = notes.find((one) => one.startsWith(`the ext_authz provider ${name} `));
    if (note === undefined) continue;
    expect(note.endsWith(failsOpen ? "it passes" : "it is refused")).toBe(true);
    names.push(name);
    if (behaviours[name] === "denies") return { names, status: 302 };
    if (behaviours[name] === "fails" && !failsOpen) return { names, status: 403 };
  }
  return { names, status: verdict === "allowed" ? 200 : 403 };
}

test("for any policies, call and provider responses, explain predicts the agent's behaviour", () => {
  const seen = { passed: 0, refused: 0, unasked: 0 };
  let behaviours: Behaviours = {};
  const names: string[] = [];
  const { hop } = withExtAuthz((end) => {
    const name = /x-asked-as: (\w+)/.exec(end.take())?.[1] ?? "";
    names.push(name);
    end.send(BEHAVIOURS[behaviours[name] ?? "fails"]);
  });
  const { services, clusters, endpoints } = hop.mesh.server.plane.view?.snapshot ?? {};
  const holds = (specs: Policies, sender: Caller, view: RequestView, chosen: Behaviours) => {
    behaviours = chosen;
    names.length = 0;
    const { workloads } = serverWith({ trustedProxies: 1 }, { authorization: compiled(specs) });
    hop.mesh.swapServer({ services, clusters, endpoints, workloads } as never);
    const [workload] = workloads;
    const [port] = workload?.ports ?? [];
    if (workload === undefined || port === undefined) throw new Error("the fixture has both");
    const call = { ...explainQuery(sender, view), destination: reachedPort(port) };
    const client = new TextEnd();
    const { identity, address } = sender;
    const peer = { serverName: SERVER_NAME, alpn: ALPN_HTTP, as: SERVER_ID };
    const from =
      identity === undefined
        ? { to: { address: port.appAddress, port: port.appPort } }
        : { mesh: { ...peer, identity } };
    client.attach(hop.mesh.server.arrive(client, { address, ...from }));
    hop.send(textOf(view), client);
    const status = Number(client.text.slice(9, 12));
    expect({ names, status }).toEqual(predicted(explain(workload, port, call), chosen));
    client.stream?.reset();
    seen[names.length === 0 ? "unasked" : status === 200 ? "passed" : "refused"]++;
  };
  const responses = fc.record({ gate: behaviour, open: behaviour });
  fc.assert(
    fc.property(extAuthzPolicies, caller, requests as never, responses, holds),
    propertyRuns(1_500),
  );
  expect(Math.min(seen.passed, seen.refused)).toBeGreaterThan(sampleSize(30));
});

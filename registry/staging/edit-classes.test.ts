// Tests which edits successful calls cannot verify.
import { expect, test } from "bun:test";
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import { unverifiableFields } from "./edit-classes.ts";

const rollout = (to: object, steps = [10]) => ({ from: { host: "cart" }, to, steps });
const task = (job: string, ...ports: readonly string[]) => ({
  nomad: { job },
  services: [{ name: "search", ports: ports.map((taskPort) => ({ taskPort })) }],
});
const V2 = { host: "cart", subset: "v2" };

test.each<[Kind, object, object, string[]]>([
  ["Rollout", rollout(V2), rollout({ ...V2, subset: "v3" }), []],
  ["Rollout", rollout(V2), rollout({ host: "orders" }), ["host"]],
  ["Rollout", rollout({ host: "next" }), rollout({ host: "next" }, [20]), []],
  ["OIDCAuthentication", { clientId: "a" }, { clientId: "b" }, ["spec"]],
  ["TaskWorkload", task("search", "http"), task("index", "http"), ["nomad"]],
  ["TaskWorkload", task("search", "http"), task("search", "admin"), ["taskPort"]],
  ["TaskWorkload", task("search", "http"), task("search", "http", "admin"), []],
  ["BodyLimit", {}, { maxSize: "1Ki" }, ["spec"]],
  ["Workload", {}, { probe: { tcpSocket: { port: 80 } } }, ["probe"]],
])("a %s from %j to %j has the unverifiable fields %j", (kind, oldSpec, spec, fields) => {
  const after = { ...typeOf(kind), metadata: { namespace: "default", name: "edited" }, spec };
  const before = { ...after, spec: oldSpec };
  expect(unverifiableFields({ before, after, subject: after })).toEqual(fields);
});

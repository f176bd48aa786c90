// Tests that no address of a Workload with `dynamicPorts` takes members' calls in plaintext.
import { expect, test } from "bun:test";
import { DYNAMIC_ADDRESSES_MAX } from "#agent/api/session/session.ts";
import { compileDynamicPeers } from "#agent/policy/compile/workloads/dynamic-ports.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { checkDynamicPort } from "#agent/proxy/connect-check/dynamic-ports.ts";
import type { MeshState } from "#registry/store/store.ts";
import { compileDocuments, DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { dynamicEndpoints } from "./dynamic-ports.ts";

const OWN = "10.0.0.2";
const documentOf = (hosts: readonly string[]) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: "app", namespace: "default" },
  spec: { hosts, serviceAccount: "server", process: { user: "app" }, dynamicPorts: "ALL" },
});

/** Each host is named by its address. */
function listOf(granted: readonly string[], others: readonly string[] = []) {
  const names = [...others, ...granted];
  const hosts = names.map((name) => ({
    name,
    addresses: [name],
    serviceAccounts: others.includes(name) ? [] : ["default/server"],
  }));
  const state = { hosts, resources: [{ document: documentOf(names) }] };
  return dynamicEndpoints(state as unknown as MeshState);
}

/** The verdict of the agent at OWN on another host's plaintext SYN, under PERMISSIVE. */
function verdictWith(change: (snapshot: Snapshot) => Partial<Snapshot>): string {
  const text = JSON.stringify(documentOf(["server-vm"]));
  const { plane } = new DocumentMesh(text, { listenerUid: 1_000 }).server;
  const { server } = compileDocuments(text);
  plane.swap({ ...server, ...change(server) });
  const rules = [{ key: "app", workload: "default/app", uid: 1_000 }];
  plane.clientChanges.update({ rules, definitions: new Map(), ports: [] });
  let result = "none";
  const [from, to] = [
    { address: "10.9.9.9", port: 1 },
    { address: OWN, port: 40_000 },
  ];
  checkDynamicPort(plane, { from, to, isLocal: false }, (verdict) => (result = verdict));
  return result;
}

test("a host without the grant stays listed after the others, and refuses plaintext", () => {
  expect(listOf(["10.0.0.3"], [OWN]).map(({ address }) => address)).toEqual(["10.0.0.3", OWN]);
  const closed = verdictWith(({ workloads }) => ({
    workloads: workloads.map((one) => ({ ...one, isClosed: true })),
  }));
  expect(closed).toBe("refused");
});

test("an address beyond the limit refuses plaintext, because clients do not know it", () => {
  const verdictBeside = (prefix: string, count: number): string => {
    const others = Array.from({ length: count }, (_, i) => `${prefix}.${i >> 8}.${i & 255}`);
    const mesh = { trustDomain: "t", dynamicEndpoints: listOf([OWN, ...others]) };
    return verdictWith(() => compileDynamicPeers(mesh as never, undefined));
  };
  expect(verdictBeside("1.1", DYNAMIC_ADDRESSES_MAX - 1)).toBe("redirect");
  expect(verdictBeside("11.1", DYNAMIC_ADDRESSES_MAX)).toBe("redirect");
  expect(verdictBeside("1.1", DYNAMIC_ADDRESSES_MAX)).toBe("refused");
});

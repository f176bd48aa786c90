// Tests that a server's sources follow the stored clusters when a step fails.
import { expect, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { documentOf } from "#test/support/server/pushed-mesh.ts";
import { ClusterController } from "./cluster-controller.ts";

test("a deletion that fails blocks no other cluster, and its undo starts the source again", async () => {
  const running = new Set<string>();
  let state = {};
  const controller = new ClusterController({
    timers: new VirtualClock(),
    log: SILENT_LOG,
    state: async () => state,
    cipher: { open: () => "{}" },
    fileSources: [],
    monitor: { refresh() {} },
    exports: { update() {} },
    runningSources: {
      add: ({ name }: { name: string }) => running.add(name),
      remove: (name: string) => running.delete(name),
      rewrite() {},
      forget: () => Promise.reject(new Error("the mesh rejects that")),
    },
  } as never);
  const runningWith = async (...names: string[]) => {
    const spec = { discovery: { namespaces: ["shop"], cidrs: ["10.0.0.0/8"] } };
    state = {
      resources: names.map((name) => ({
        document: documentOf("ironmesh.dev/v1/KubernetesCluster", `istio-system/${name}`, spec),
      })),
      secrets: names.map((name) => ({ name: `cluster/${name}` })),
    };
    await controller.reconcile();
    return [...running].sort();
  };
  expect(await runningWith("old")).toEqual(["old"]);
  expect(await runningWith("new")).toEqual(["new"]);
  expect(await runningWith("new", "old")).toEqual(["new", "old"]);
});

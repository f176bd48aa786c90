import { afterAll, beforeAll, expect, test } from "bun:test";
import { REDIRECTS_ALL } from "#agent/api/session/session.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { istio } from "#test/support/replay/records.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";

let repo: Awaited<ReturnType<typeof openRepository>>;

beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.joinAs("hello", "10.0.0.2", { capabilities: ANNOUNCED }, "hello");
  await repo.mesh.joinAs("idle", "10.0.0.3", { capabilities: ANNOUNCED }, "idle");
  await repo.mesh.joinAs(
    "shop",
    "10.0.0.4",
    { capabilities: [...ANNOUNCED, REDIRECTS_ALL] },
    "shop",
  );
  await repo.mesh.apply([app("hello"), app("shop")]);
});
afterAll(() => repo.close());

async function openHosts(document: object) {
  const { err, exitCode } = await repo.admin("apply --dry-run -f -", input(document));
  expect(exitCode).toBe(0);
  return /stay reachable from (.+): run/.exec(err)?.[1];
}

test("a MeshConfig's REGISTRY_ONLY warns about each host without --mode all", async () => {
  const config = (mode: string) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata: { name: "mesh", namespace: "istio-system" },
    spec: { outboundTrafficPolicy: { mode } },
  });
  expect(await openHosts(config("REGISTRY_ONLY"))).toMatch(/^hello(,| and) idle$/);
  expect(await openHosts(config("ALLOW_ANY"))).toBeUndefined();
});

test("a Sidecar's REGISTRY_ONLY warns only about the hosts of its workloads", async () => {
  const sidecar = (spec: object) =>
    istio("networking", "Sidecar", { outboundTrafficPolicy: {}, ...spec });
  expect(await openHosts(sidecar({}))).toBe("hello");
  expect(
    await openHosts(sidecar({ workloadSelector: { labels: { app: "shop" } } })),
  ).toBeUndefined();
});

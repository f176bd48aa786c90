// Two config servers on Consul with a connected cluster, and the loss of the export's writer. For the large tier.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { describeOnPlatforms } from "#test/e2e/support/platforms.ts";
import { startSecondServer } from "#test/e2e/support/two-servers.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import { podObject } from "#test/support/istio/pod.ts";
import { exportedAddresses, untilReplies } from "./expectations.ts";
import { IstioLab, inShop, TRUST_DOMAIN } from "./lab.ts";

setDefaultTimeout(240_000);
const suite = await describeOnPlatforms("two config servers with Istio");
const LEDGER = "ledger.vms.mesh";
/** Enough to split a service into shards. */
const POD_COUNT = 24;

suite("with two config servers on Consul", () => {
  let lab: IstioLab;

  /** A pod of the Service `large` that exists only in the API server. */
  const largePod = (index: number) => ({
    ...podObject({ ...lab.cluster.pod("sidecar"), app: "large", name: `large-${index}` }),
    status: {
      phase: "Running",
      podIP: `10.244.1.${index + 1}`,
      conditions: [{ type: "Ready", status: "True" }],
    },
  });

  async function untilLargePods(count: number): Promise<void> {
    await lab.cluster.slices.reconcile();
    const listed = async () => new Set((await lab.mesh.endpointsAt("a")).match(/10\.244\.1\.\d+/g));
    await eventually(
      `host a has ${count} pods`,
      async () => (await listed()).size === count,
      60_000,
    );
  }

  const untilExported = (...addresses: string[]) =>
    eventually(
      `the export lists ${addresses}`,
      async () => `${await exportedAddresses(lab, LEDGER)}` === `${addresses}`,
      60_000,
    );

  async function readWriter(): Promise<string> {
    const { items } = await lab.cluster.api.request<{
      items: { spec: { holderIdentity: string } }[];
    }>("GET", "/apis/coordination.k8s.io/v1/namespaces/ironmesh-system/leases");
    expect(items).toHaveLength(1);
    return `${items[0]?.spec.holderIdentity}`;
  }

  let firstWriter: string;
  beforeAll(async () => {
    lab = await IstioLab.up({ usesConsul: true, hasOnlySidecars: true });
    await lab.connect();
    await lab.export("ledger");
    await untilExported(ADDRESS.a, ADDRESS.b);
    firstWriter = await readWriter();
    await startSecondServer(lab.mesh, TRUST_DOMAIN);
    await untilReplies(lab, "sidecar", LEDGER, /^ledger-/);
    await untilReplies(lab, "vm", inShop("sidecar"), /^sidecar-/);
  });
  afterAll(() => lab?.down());

  test("a large Service is stored in shards, and reaches the hosts whole", async () => {
    await lab.cluster.api.apply(Array.from({ length: POD_COUNT }, (_, index) => largePod(index)));
    await lab.cluster.addService("shop", "large");
    await untilLargePods(POD_COUNT);
    const { stdout } = await lab.mesh.hosts.run(
      "c",
      ["curl", "-s", "http://127.0.0.1:8500/v1/kv/ironmesh/page/?recurse"],
      { uid: 0 },
    );
    const pages = (JSON.parse(stdout) as { Value: string }[]).map(({ Value }) => atob(Value));
    expect(new Set(pages.join().match(/"shard":\d+/g)).size).toBeGreaterThan(1);
  });

  test("the second server replaces a killed writer, and no request fails", async () => {
    const loads = [
      await lab.startLoad("sidecar", [LEDGER], 200),
      await lab.startLoad("vm", [inShop("sidecar")], 200),
    ];
    expect(await readWriter()).toBe(firstWriter);
    await lab.mesh.kill("server");
    await eventually(
      "the writer changes",
      async () => (await readWriter()) !== firstWriter,
      60_000,
    );
    await lab.cluster.api.delete(largePod(0));
    await untilLargePods(POD_COUNT - 1);
    expect(await exportedAddresses(lab, LEDGER)).toEqual([ADDRESS.a, ADDRESS.b]);
    for (const stop of loads) expect(JSON.stringify(await stop())).not.toContain("failed:");
  });

  test("the new writer removes a dead VM", async () => {
    await lab.mesh.hosts.cut("b");
    const cutMs = performance.now();
    await untilExported(ADDRESS.a);
    console.log(`the dead VM left after ${Math.round(performance.now() - cutMs)} ms`);
    await Bun.sleep(3_000); // istiod must reach the proxy.
    await untilReplies(lab, "sidecar", LEDGER, /^ledger-a/);
  });
});

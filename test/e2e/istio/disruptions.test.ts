// Restarts and outages on either side, while VMs and pods call each other with every protocol under STRICT.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { describeOnPlatforms, untilText } from "#test/e2e/support/platforms.ts";
import { ADDRESS, eventually } from "#test/support/hosts/hosts.ts";
import {
  capturePods,
  expectNoFailure,
  exportedAddresses,
  type Load,
  untilReplies,
} from "./expectations.ts";
import { IstioLab, inShop, meshedModes } from "./lab.ts";

const OUTAGE_MS = Number(process.env["API_SERVER_OUTAGE_SECONDS"] ?? 6) * 1_000;
setDefaultTimeout(300_000 + OUTAGE_MS);
const suite = await describeOnPlatforms("disruptions with Istio");
const LEDGER = "ledger.vms.mesh";
const POD_APPS = [...meshedModes(), "reviews"];

const TO_PODS: Load = { vm: POD_APPS.map(inShop) };
const TO_VMS: Load = Object.fromEntries(meshedModes().map((mode) => [mode, [LEDGER]]));

suite("beside Istio", () => {
  let lab: IstioLab;
  let expectNoPlaintext: () => Promise<void>;

  const untilExported = (...addresses: string[]) =>
    eventually(
      `the export lists ${addresses}`,
      async () => `${await exportedAddresses(lab, LEDGER)}` === `${addresses}`,
      60_000,
    );

  async function replacePod(app: string): Promise<void> {
    const old = lab.cluster.pod(app);
    await lab.cluster.addPod(old);
    const isListed = async () =>
      (await lab.mesh.endpointsAt("a")).includes(`${old.sandbox.address}:`);
    await lab.cluster.deletePod(old, 2_000, () =>
      eventually(`the agent removes ${old.name}`, async () => !(await isListed()), 20_000),
    );
  }

  async function whileDrained(target: readonly string[], restart: () => Promise<unknown>) {
    expect(
      await lab.mesh.operate("host", "drain", ...target, "--delay", "2s", "--timeout", "40s"),
    ).toMatchObject({ code: 0 });
    await restart();
    expect(await lab.mesh.operate("host", "undrain", ...target)).toMatchObject({ code: 0 });
  }

  beforeAll(async () => {
    lab = await IstioLab.up();
    expectNoPlaintext = await capturePods(lab);
    await lab.connect();
    await lab.export("ledger");
    for (const app of POD_APPS) await untilReplies(lab, "vm", inShop(app), new RegExp(`^${app}-`));
    for (const mode of meshedModes()) await untilReplies(lab, mode, LEDGER, /^ledger-/);
  });
  afterAll(() => lab?.down());

  test("a rolling restart of the pods and the waypoint fails no request", async () => {
    const instances = await expectNoFailure(lab, TO_PODS, async () => {
      await Promise.all(POD_APPS.map(replacePod));
      await replacePod("waypoint");
    });
    expect(instances.size).toBe(2 * POD_APPS.length);
  });

  test("a rolling restart of the VMs' apps, each after a drain, fails no request", async () => {
    const instances = await expectNoFailure(lab, TO_VMS, async () => {
      for (const host of ["a", "b"] as const)
        await whileDrained([host, "--workload", "vms/ledger"], () =>
          lab.restartVmApp("ledger", host),
        );
    });
    expect(instances).toEqual(new Set(["ledger-a", "ledger-b"]));
  });

  test("a rolling restart of the agents without a drain fails no request of a pod", async () => {
    await expectNoFailure(lab, TO_VMS, async () => {
      for (const host of ["a", "b"] as const) {
        await lab.mesh.kill(host, "SIGTERM");
        lab.mesh.startAgent(host);
        await lab.mesh.untilServing(host);
        await untilExported(ADDRESS.a, ADDRESS.b);
      }
    });
  });

  test("an upgrade of the agents without a drain fails no request", async () => {
    await expectNoFailure(lab, { ...TO_PODS, ...TO_VMS }, async () => {
      for (const host of ["a", "b"] as const)
        expect(await lab.mesh.upgrade(host)).toMatchObject({ code: 0 });
    });
  });

  test("an outage of the API server fails no request, also if the config server restarts meanwhile", async () => {
    const outage = async () => {
      await lab.cluster.api.kill();
      await Bun.sleep(OUTAGE_MS / 2);
      await lab.mesh.kill("server");
      lab.mesh.startServer();
      await Bun.sleep(OUTAGE_MS / 2);
      await untilText("UNREACHABLE", () => lab.mesh.meshctl("status"));
      await lab.cluster.api.start();
      // Changes flow again, in both directions.
      await lab.cluster.addService("shop", "later");
      await lab.export("reports");
      await untilText(
        "later.shop",
        async () => (await lab.mesh.withoutContext("a", "config", "services")).stdout,
        90_000,
      );
      await untilReplies(lab, "sidecar", "reports.vms.mesh", /^reports-b/);
    };
    await expectNoFailure(lab, { ...TO_PODS, ...TO_VMS }, outage, Math.max(1_000, OUTAGE_MS / 300));
  });

  // registry/clusters/export/cluster-export.test.ts checks the deadline of 10 s, in virtual time.
  test("a dead VM leaves the cluster's endpoints", async () => {
    await untilExported(ADDRESS.a, ADDRESS.b);
    await lab.mesh.hosts.cut("b");
    const cutMs = performance.now();
    await untilExported(ADDRESS.a);
    await eventually(
      "its own service has no endpoint",
      async () => (await exportedAddresses(lab, "reports.vms.mesh")).length === 0,
      60_000,
    );
    console.log(`the dead VM left after ${Math.round(performance.now() - cutMs)} ms`);
    await Bun.sleep(3_000); // istiod must reach the proxies.
    for (const mode of meshedModes()) await untilReplies(lab, mode, LEDGER, /^ledger-a/);
  });

  test("no request crossed the network in plaintext", () => expectNoPlaintext());
});

// A root rotation, a new intermediate and restores, while VMs and pods call each other under STRICT.
// The steps are those of docs/tasks/istio.md. For the large tier.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { describeOnPlatforms } from "#test/e2e/support/platforms.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { readRoots } from "#test/support/istio/istiod.ts";
import { capturePods, expectNoFailure, exportedAddresses, untilReplies } from "./expectations.ts";
import { IstioLab, inShop, meshedModes } from "./lab.ts";

setDefaultTimeout(600_000);
const suite = await describeOnPlatforms("maintenance with Istio");
const OK = { code: 0 };
const LEDGER = "ledger.vms.mesh";
const POD_APPS = [...meshedModes(), "reviews"];
const LOAD = {
  vm: POD_APPS.map(inShop),
  ...Object.fromEntries(meshedModes().map((mode) => [mode, [LEDGER]])),
};
/** Both proxies renew after 15 s: ztunnel in the middle of a lifetime that istiod backdates by 120 s. */
const FREQUENT_RENEWALS = { SECRET_TTL: "150s", SECRET_GRACE_PERIOD_RATIO: "0.9" };

suite("with a connected cluster", () => {
  let lab: IstioLab;
  let expectNoPlaintext: () => Promise<void>;
  const path = (name: string) => `${lab.mesh.hosts.directory}/${name}`;
  const onServer = (...args: string[]) =>
    lab.mesh.operate(...args, "--state-dir", lab.mesh.stateOf("server"));
  const underLoad = (disrupt: () => Promise<void>) => expectNoFailure(lab, LOAD, disrupt, 1_000);

  async function succeed(...args: string[]): Promise<string> {
    const result = await onServer(...args);
    expect(result).toMatchObject(OK);
    return result.stdout;
  }

  /** The load reuses its HBONE connections, but a new pod needs handshakes in both directions. */
  async function expectNewPodWorks(app: string): Promise<void> {
    await lab.cluster.addService("shop", app);
    const pod = await lab.cluster.addPod({
      namespace: "shop",
      app,
      mode: meshedModes().at(-1) ?? "sidecar",
    });
    await untilReplies(lab, "vm", inShop(app), new RegExp(`^${app}-`));
    await untilReplies(lab, app, LEDGER, /^ledger-/);
    await lab.cluster.deletePod(pod, 0);
  }

  /** The serial numbers of all proxies' own certificates. */
  async function readSerials(): Promise<Set<string>> {
    const serials = new Set<string>();
    const proxies = [...lab.cluster.pods].filter(({ mode }) => !/plain|ambient/.test(mode));
    for (const { mode, sandbox } of proxies) {
      const url = `127.0.0.1:15000/${mode === "ztunnel" ? "config_dump" : "certs"}`;
      const { certificates } = JSON.parse(await sandbox.run(["curl", "-fs", url]));
      for (const { certChain, cert_chain } of certificates) {
        const [leaf] = certChain ?? cert_chain;
        if (leaf) serials.add(leaf.serialNumber ?? leaf.serial_number);
      }
    }
    return serials;
  }

  async function updateIstiod(files: Record<string, string>): Promise<void> {
    await lab.cluster.updateCacerts(files);
    const before = await readSerials();
    expect(before.size).toBeGreaterThanOrEqual(POD_APPS.length);
    const hasRenewed = async () => {
      await Bun.sleep(2_000);
      return (await readSerials()).isDisjointFrom(before);
    };
    await eventually("all pods have renewed", hasRenewed, 120_000);
  }

  /** Restores the backup, and logs in. */
  async function restore(): Promise<void> {
    const state = lab.mesh.stateOf("server");
    await lab.mesh.kill("server");
    rmSync(state, { recursive: true });
    await succeed("server", "restore", path("backup"), "--identity", path("backup.key"));
    execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
    lab.mesh.startServer();
    const login = /meshctl (auth login .*)/.exec(await review())?.[1] ?? "";
    await lab.mesh.meshctl(...login.split(" "), "--context", "e2e");
  }

  function review(): Promise<string> {
    const read = async () => {
      await Bun.sleep(1_000);
      const { code, stdout } = await onServer("server", "review");
      return code === 0 && !/has not reported|not in sync/.test(stdout) && stdout;
    };
    return eventually("both hosts report, and the cluster is read", read, 120_000);
  }

  async function confirm(): Promise<void> {
    const { epoch } = await lab.mesh.untilServing("a");
    const findings = await review();
    expect(findings).toContain("no differences");
    await succeed("server", "confirm", /confirm ([0-9a-f]{12})/.exec(findings)?.[1] ?? "");
    for (const host of ["a", "b"] as const)
      await eventually(
        `${host} runs the new epoch`,
        async () => (await lab.mesh.untilServing(host)).epoch !== epoch,
        120_000,
      );
  }

  beforeAll(async () => {
    lab = await IstioLab.up({ proxyEnv: FREQUENT_RENEWALS });
    expectNoPlaintext = await capturePods(lab);
    await lab.connect();
    await lab.export("ledger");
    for (const app of POD_APPS) await untilReplies(lab, "vm", inShop(app), new RegExp(`^${app}-`));
    for (const mode of meshedModes()) await untilReplies(lab, mode, LEDGER, /^ledger-/);
  });
  afterAll(() => lab?.down());

  test("a root rotation stops until the cluster has the new root, and fails no request", () =>
    underLoad(async () => {
      const start = ["ca", "rotate", "--root-key-out", path("root-key.pem")];
      expect(await onServer(...start, "--yes")).toMatchObject({
        code: 1,
        stderr: expect.stringContaining("add --pause"),
      });
      const newRoot = await succeed(...start, "--pause");
      expect(await onServer("ca", "rotate", "--resume", "--yes")).toMatchObject({
        code: 1,
        stderr: expect.stringContaining("add the other one to istiod's root-cert.pem"),
      });
      writeFileSync(path("root-cert.pem"), newRoot);
      const script = /# a new intermediate\n[^`]+/.exec(
        readFileSync("docs/tasks/istio.md", "utf8"),
      );
      execFileSync("sh", ["-ec", `${script}`], { cwd: path(""), stdio: "pipe" });

      await updateIstiod({ "root-cert.pem": (await readRoots(lab.cluster.api)) + newRoot });
      expect(await succeed("ca", "rotate", "--status")).toContain("2 of 2 hosts confirmed");
      const names = ["ca-cert.pem", "ca-key.pem", "cert-chain.pem"];
      await updateIstiod(
        Object.fromEntries(
          names.map((name) => [name, readFileSync(path(`cacerts/${name}`), "utf8")]),
        ),
      );
      await expectNewPodWorks("paused");
      await succeed("ca", "rotate", "--resume", "--yes");
      await updateIstiod({ "root-cert.pem": newRoot });
      await expectNewPodWorks("rotated");
      expect(await lab.mesh.meshctl("cluster", "check", "lab")).toContain(
        "the cluster has the mesh's root",
      );
    }));

  test("a new intermediate of the mesh needs no change in the cluster, and fails no request", () =>
    underLoad(async () => {
      const intermediate = () => lab.mesh.clientKey().certificates[1];
      const before = intermediate();
      await succeed("ca", "renew", "--root-key", path("root-key.pem"));
      const renew = async () => {
        await Bun.sleep(5_000); // The server reads its CA this often.
        for (const host of ["a", "b"] as const)
          expect(await lab.mesh.renew(host)).toMatchObject(OK);
        return intermediate() !== before;
      };
      await eventually("the hosts have the new intermediate", renew, 60_000);
      await expectNewPodWorks("renewed");
    }));

  test("a restore of a backup with an outdated pod fails no request", () =>
    underLoad(async () => {
      const recipient = await lab.mesh.meshctl("server", "backup-key", path("backup.key"));
      await succeed("server", "backup", path("backup"), "--recipient", recipient.trim());
      const outdated = lab.cluster.pod("waypoint");
      await lab.cluster.addPod(outdated);
      await lab.cluster.deletePod(outdated, 10_000);
      await restore();
      await confirm();
      await expectNewPodWorks("restored");
      await lab.export("reports");
      await untilReplies(lab, "sidecar", "reports.vms.mesh", /^reports-b/);
    }));

  test("no request crossed the network in plaintext", () => expectNoPlaintext());

  test("a restore lists a later disconnect, and neither trusts nor exports before its repetition", async () => {
    const disconnect = () => lab.mesh.meshctl("cluster", "disconnect", "lab", "--now", "--yes");
    const isWithdrawn = async () => (await exportedAddresses(lab, LEDGER)).length === 0;
    await disconnect();
    await eventually("the export is deleted", isWithdrawn, 60_000);
    await restore();
    expect(await review()).toMatch(/missing on hosts.*meshctl cluster disconnect lab/);
    expect(await isWithdrawn()).toBe(true);
    await disconnect();
    writeFileSync(path("newer.yaml"), await succeed("server", "review", "--resources"));
    await lab.mesh.meshctl("apply", "-f", path("newer.yaml"), "--now", "--yes");
    await confirm();
    expect(await isWithdrawn()).toBe(true);
    expect(await lab.mesh.endpointsAt("a")).not.toContain("10.244.");
    expect(JSON.parse(await lab.mesh.meshctl("cluster", "list", "-o", "json"))).toEqual([]);
  });
});

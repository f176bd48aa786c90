// Tests real agents with a server that is restored at another address, after their certificates have
// expired. test/vm/backup.test.ts covers the service and the commands of the docs.
import { afterAll, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { ADDRESS, canRun, eventually } from "../../support/hosts/hosts.ts";
import { Mesh } from "../support/mesh.ts";
import { UID } from "../support/ports.ts";

const can = await canRun("a restored server");
const LIFETIME_SECONDS = 20;
const NEW_URL = `https://${ADDRESS.c}:15011`;
let mesh: Mesh;
afterAll(() => mesh?.hosts.down());

test.skipIf(!can)(
  "agents with expired certificates find a restored server, and hand back their changes",
  async () => {
    const serverArgs = ["--certificate-lifetime", `${LIFETIME_SECONDS}`];
    mesh = await Mesh.up([], [], serverArgs);
    const [state, key, file] = [
      mesh.stateOf("server"),
      mesh.stateOf("key"),
      mesh.stateOf("backup"),
    ];
    const local = (...args: string[]) => mesh.meshctl("server", ...args, "--state-dir", state);
    await local(
      "backup",
      file,
      "--recipient",
      (await mesh.meshctl("server", "backup-key", key)).trim(),
    );
    await mesh.apply(
      "{ apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: { name: newer }, spec: {} }",
    );
    const before = await mesh.untilServing("b");
    await mesh.kill("server");
    const expired = Bun.sleep(LIFETIME_SECONDS * 1_000);
    rmSync(state, { recursive: true });
    await local("restore", file, "--identity", key, "--listen", "0.0.0.0:15011");
    expect(readFileSync(`${state}/server.conf`, "utf8")).toContain("certificate-lifetime 20");
    execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
    // The announcement can reach b only through a.
    const block = `add table ip t; add chain ip t c { type filter hook output priority 0; }; add rule ip t c ip daddr ${ADDRESS.b} tcp dport 15946 reject`;
    execFileSync("ip", ["netns", "exec", mesh.hosts.namespaceOf("c"), "nft", block]);
    await expired;
    serverArgs.splice(0, 2, "--config", `${state}/server.conf`);
    mesh.startServer();

    const review = await eventually(
      "both hosts report",
      async () => {
        const text = await local("review").catch(() => "has not reported");
        return !text.includes("has not reported") && text;
      },
      60_000,
    );
    expect(review).toMatch(/default\/newer +exists only on hosts/);
    expect((await mesh.status("b"))?.epoch).toBe(before.epoch);
    await local("confirm", /confirm ([0-9a-f]{12})/.exec(review)?.[1] ?? "");
    await eventually(
      "b runs the new epoch",
      async () => {
        const status = await mesh.status("b");
        return status?.server.url === NEW_URL && status.epoch !== before.epoch;
      },
      120_000,
    );
  },
  300_000,
);

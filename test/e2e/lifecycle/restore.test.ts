// Tests real agents with a server that is restored at another address, after their certificates have
// expired. test/vm/backup.test.ts covers the service and the commands of the docs.
import { afterEach, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("a restored server");
const LIFETIME_SECONDS = 20;
const NEW_URL = `https://${ADDRESS.c}:15011`;
let mesh: Mesh;
afterEach(() => mesh?.hosts.down());

test.skipIf(!can)(
  "agents with expired certificates find a restored server, and hand back their changes",
  async () => {
    const serverArgs = ["--certificate-lifetime", `${LIFETIME_SECONDS}s`];
    mesh = await Mesh.up({ serverArgs });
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
    expect(readFileSync(`${state}/server.conf`, "utf8")).toContain("certificate-lifetime 20s");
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

test.skipIf(!can)(
  "a large quota is served from its lease without a server, and a small one during the review",
  async () => {
    mesh = await Mesh.up();
    const limit = (name: string, requests: number) =>
      `{ name: ${name}, scope: MESH, requests: ${requests}, per: 30d, to: [{ operation: { paths: [/${name}] } }] }`;
    await mesh.apply(
      `{ apiVersion: ironmesh.dev/v1, kind: RateLimit, metadata: { name: quota }, spec: { limits: [${limit("large", 1_000_000)}, ${limit("small", 100)}] } }`,
    );
    const get = async (path: string) => (await mesh.curl(`http://web.default.mesh${path}`)).code;
    expect([await get("/large"), await get("/small")]).toEqual(["200", "200"]);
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
    await mesh.kill("server");
    expect(await get("/small")).toBe("503");
    const { body } = await mesh.curl("-m", "90", "-i", "http://web.default.mesh/large?[1-1000]");
    expect(body.match(/HTTP\/1.1 200/g)).toHaveLength(1_000);
    rmSync(state, { recursive: true });
    await local("restore", file, "--identity", key);
    execFileSync("chown", ["-R", `${UID.server}:${UID.server}`, state]);
    mesh.startServer();
    await eventually(
      "the server grants tokens",
      async () => (await get("/small")) === "200",
      30_000,
    );
    expect(await local("review")).toMatch(/confirm [0-9a-f]{12}/);
  },
  300_000,
);

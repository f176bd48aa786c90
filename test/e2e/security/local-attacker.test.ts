// Tests that an unprivileged local user cannot disable the agent by binding its ports.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Kit } from "#test/support/hosts/remote-kit.ts";

const can = await canRun("neighbours");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(() => mesh?.down());

interface BindAddress {
  readonly protocol: "tcp" | "udp";
  readonly address: string;
  readonly port: number;
}

/** Tries to bind each address. Returns those that were bound, and keeps them open. */
async function occupy(kit: Kit, targets: readonly BindAddress[]): Promise<readonly BindAddress[]> {
  const bound: BindAddress[] = [];
  for (const target of targets) {
    const { protocol, address, port } = target;
    const isBound = await new Promise<boolean>((resolve) => {
      if (protocol === "tcp") {
        const server = kit.createServer();
        server.on("error", () => resolve(false)).listen(port, address, () => resolve(true));
      } else {
        const type = address.includes(":") ? "udp6" : "udp4";
        const socket = kit.createSocket({ type, reuseAddr: true });
        socket.on("error", () => resolve(false)).bind(port, address, () => resolve(true));
      }
    });
    if (isBound) bound.push(target);
  }
  return bound;
}

const SECOND = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: second }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.secureOne} }
  services: [{ name: second, ports: [{ port: 8301, protocol: TCP }, { port: 8302, protocol: UDP }] }]
`;

describe.skipIf(!can)("an unprivileged local user", () => {
  test("cannot bind the agent's current or future ports, even while it is dead", async () => {
    const neighbour = await mesh.remote("b", UID.unmanaged);
    await mesh.kill("b");
    const ofTcp = [15_001, 15_006, 15_007, 15_008, 15_053, 14_481, 14_484, 14_994];
    const ofUdp = [15_001, 15_006, 14_481, 14_484, 14_994];
    const targets = ["0.0.0.0", "127.0.0.1", "::1", "::"].flatMap((address) => [
      ...ofTcp.map((port) => ({ protocol: "tcp", address, port }) as const),
      ...ofUdp.map((port) => ({ protocol: "udp", address, port }) as const),
    ]);
    expect(await neighbour.run(occupy, targets)).toEqual([]);
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await neighbour.run(occupy, targets)).toEqual([]);
    await mesh.apply(SECOND);
    await mesh.untilServing("b");
    expect((await mesh.status("b"))?.version).toBe((await mesh.status("a"))?.version);
  });

  test("can disable only the metrics by binding the metrics port", async () => {
    await mesh.kill("b");
    const neighbour = await mesh.remote("b", UID.unmanaged);
    const target = { protocol: "tcp", address: "127.0.0.1", port: 15_020 } as const;
    expect(await neighbour.run(occupy, [target])).toEqual([target]);
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(mesh.log("agent-b")).toContain("metrics port is in use; retrying");
    process.kill(neighbour.pid);
    const root = { uid: 0 };
    await eventually("the metrics port responds", async () => {
      const url = "http://127.0.0.1:15020/healthz/ready";
      return (await mesh.hosts.run("b", ["curl", "-s", url], root)).stdout === "ready\n";
    });
    const second = await new Promise((resolve) => mesh.startAgent("b").once("exit", resolve));
    expect(second).toBe(1);
  });
});

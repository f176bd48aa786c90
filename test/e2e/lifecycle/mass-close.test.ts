// Tests that real agents keep many idle mTLS connections, and survive when all end at once.
import { expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const CONNECTIONS = 8_000;
const ECHO = { host: ADDRESS.b, port: BACKEND.echo };
const HOSTS = ["a", "b"] as const;

test.skipIf(!(await canRun("many connections that end at once")))(
  "a program that exits with 8,000 connections stalls no thread, and ends no other connection",
  async () => {
    // With one thread, the bystander shares it with all other connections.
    const mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
    try {
      const [bystander, program] = await Promise.all([
        mesh.remote("a", UID.client),
        mesh.remote("a", UID.client),
      ]);
      const echo = (): Promise<string> =>
        bystander.run((kit, to) => {
          const socket = kit.sockets.get("open") ?? kit.connect(to);
          kit.sockets.set("open", socket);
          socket.write("x");
          return new Promise<string>((resolve) => {
            socket.once("data", (bytes) => resolve(`${bytes}`));
            socket.once("error", ({ message }) => resolve(message));
          });
        }, ECHO);
      expect(await echo()).toBe("x");
      for (let count = 0; count < CONNECTIONS; count += 200)
        await program.run(async (kit, to) => {
          const open = () =>
            new Promise((resolve, reject) =>
              kit.connect(to).once("data", resolve).once("error", reject).write("x"),
            );
          await Promise.all(Array.from({ length: 200 }, open));
        }, ECHO);
      // The space excludes `ironmesh_open_connections_limit`.
      const openAt = (host: "a" | "b") => mesh.metric(host, "ironmesh_open_connections ");
      for (const host of HOSTS)
        await eventually("all are counted", async () => (await openAt(host)) > CONNECTIONS);

      process.kill(program.pid, "SIGKILL");
      for (const host of HOSTS)
        await eventually("the connections end", async () => (await openAt(host)) < 100, 60_000);
      expect(await echo()).toBe("x");
      for (const host of HOSTS) expect(mesh.log(`agent-${host}`)).not.toContain("stalled");
    } finally {
      await mesh.down();
    }
  },
);

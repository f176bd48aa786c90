// Tests `--default-deny-ports` with real agents. test/netns/default-deny.test.ts covers the rules.
import { expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const PORT = 21_000;
const TASK = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: task }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.chat} }
  services: [{ name: task, ports: [{ port: ${PORT}, protocol: TCP }] }]
`;

test.skipIf(!(await canRun("default-deny ports")))(
  "a task's port is closed until its Workload arrives, also while the agent is dead",
  async () => {
    const mesh = await Mesh.up({ agentArgs: ["--default-deny-ports", "20000-32000"] });
    try {
      const task = await mesh.remote("b", UID.chat);
      for (const port of [PORT, PORT + 1, 19_999])
        await task.run(async (kit, at) => {
          const server = kit.createServer((socket) => socket.end("hello"));
          await new Promise<void>((resolve) => server.listen(at, "::", resolve));
        }, port);
      const client = await mesh.remote("a", UID.client);
      const stranger = await mesh.remote("c", UID.outside);
      const read = (from: Remote, host: string, port: number): Promise<string> =>
        from.run(async (kit, to) => (await kit.converse(to)).text, { host, port, withinMs: 1_500 });
      const untilServed = (from: Remote, host: string, port: number) =>
        eventually(`${host}:${port} responds`, async () => (await read(from, host, port)) !== "");

      await untilServed(stranger, ADDRESS.b, 19_999);
      for (const from of [client, stranger]) expect(await read(from, ADDRESS.b, PORT)).toBe("");
      await mesh.apply(TASK);
      // The service's own port is in the range too, and the client's host closes that range.
      for (const host of [ADDRESS.b, "task"]) await untilServed(client, host, PORT);
      await mesh.kill("b");
      for (const port of [PORT, PORT + 1]) expect(await read(stranger, ADDRESS.b, port)).toBe("");
    } finally {
      await mesh.down();
    }
  },
);

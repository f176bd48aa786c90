// Tests agent startup and shutdown. A port conflict is reported in one error line, and a stop
// drains in-flight requests before the agent exits.
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { MESH_PORT } from "#agent/api/schema/constants.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("starts and stops of agents");
let mesh: Mesh;

beforeAll(async () => {
  // With this drain timeout, an agent exits within a test only because its last request has ended.
  if (can) mesh = await Mesh.up({ agentArgs: ["--drain-timeout", "3600s"] });
});
afterAll(() => mesh?.down());

const endOf = (child: ChildProcess): Promise<number | NodeJS.Signals | null> =>
  new Promise((resolve) => child.once("exit", (code, signal) => resolve(code ?? signal)));

const listen = (remote: Remote, port: number, address: string): Promise<void> =>
  remote.run(
    (kit, p, a) =>
      new Promise<void>((resolve, reject) => {
        const server = kit.createServer(() => {});
        server.once("error", reject);
        server.listen(p, a, () => resolve());
        kit.sockets.set("taken", { destroy: () => server.close() } as never);
      }),
    port,
    address,
  );
const releasePort = (remote: Remote): Promise<void> =>
  remote.run(async (kit) => void kit.sockets.get("taken")?.destroy());

/**
 * Starts a request whose body is echoed as it is sent. Resolves when the first part has come back.
 */
const begin = (client: Remote, address: string): Promise<string> =>
  client.run(
    (kit, host) =>
      new Promise<string>((resolve) => {
        const socket = kit.connect(80, host);
        kit.sockets.set("exchange", socket);
        socket.on("error", (error) => resolve(error.message));
        socket.on("data", (bytes) => resolve(bytes.toString()));
        socket.write(
          "POST /echo HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n",
        );
      }),
    address,
  );
/** Sends the rest of the body. Returns the text received until the connection closes. */
const finish = (client: Remote): Promise<string> =>
  client.run(
    (kit) =>
      new Promise<string>((resolve) => {
        let text = "";
        const socket = kit.sockets.get("exchange");
        socket?.on("data", (bytes) => {
          text += bytes.toString();
        });
        socket?.once("close", () => resolve(text));
        socket?.end("4\r\nlast\r\n0\r\n\r\n");
      }),
  );

describe.skipIf(!can)("an agent that receives SIGTERM", () => {
  let stoppedHost: Member = "a";
  // Restarts the agent even after a failure, because the next test needs both agents.
  afterEach(async () => {
    await mesh.kill(stoppedHost);
    mesh.startAgent(stoppedHost);
    await mesh.untilServing(stoppedHost);
  });
  for (const host of ["a", "b"] as const satisfies readonly Member[]) {
    test(`stops accepting, finishes the in-flight request, and exits with code 0: host ${host}`, async () => {
      const client = await mesh.remote("a", UID.client);
      const here = await mesh.remote(host, 0);
      stoppedHost = host;
      await mesh.kill(host);
      const agent = mesh.startAgent(host);
      await mesh.untilServing(host);
      const { vip4 } = await mesh.vipOf("web.default.mesh");
      await eventually(
        "a request succeeds",
        async () => (await mesh.curl("http://web/up")).code === "200",
      );
      expect(await begin(client, vip4)).toContain("first");
      const ended = endOf(agent);
      agent.kill("SIGTERM");
      const listener = { host: "127.0.0.1", port: 15001 };
      await eventually("the agent stops accepting connections", async () => {
        const dialled = await here.run((kit, options) => kit.converse(options), listener);
        return dialled.how === "refused";
      });
      expect(agent.exitCode).toBe(null);
      expect(await finish(client)).toContain("4\r\nlast\r\n0\r\n\r\n");
      expect(await ended).toBe(0);
      expect((await mesh.accessOf(host, "/echo")).response_code).toBe(200);
    });
  }
});

describe.skipIf(!can)("an agent with a port conflict", () => {
  beforeAll(async () => {
    await mesh.kill("b");
    // No other process can bind these ports while the guard's process runs. See
    // test/e2e/security/local-attacker.test.ts.
    await mesh.redirect("b", "remove");
  });
  const ports = [
    ["the host's listener", 15001, "127.0.0.1"],
    ["the inbound listener", 15006, "0.0.0.0"],
    ["the mesh port", MESH_PORT, "0.0.0.0"],
  ] as const;
  for (const [what, port, address] of ports) {
    test(`exits with code 1 and one error line that names the port: ${what}`, async () => {
      const other = await mesh.remote("b", 0);
      await listen(other, port, address);
      const before = mesh.log("agent-b").length;
      expect(await endOf(mesh.startAgent("b"))).toBe(1);
      const output = mesh.log("agent-b").slice(before);
      const errors = output.split("\n").filter((line) => line.startsWith("error: "));
      expect(errors).toHaveLength(1);
      expect(errors[0]).toMatch(
        new RegExp(
          `^error: cannot listen on \\S+:${port}: EADDRINUSE; another process has port ${port}: stop it `,
        ),
      );
      expect(output).not.toContain("died");
      await releasePort(other);
    });
  }
});

// Tests that sessions survive applying and removing the redirect, DNS survives an agent crash, and
// traffic survives a config server outage.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const SSH_PORT = 22;
const can = await canRun("lives of agents, servers and sessions");
let mesh: Mesh;
let client: Remote;
let unmanaged: Remote;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  client = await mesh.remote("a", UID.client);
  unmanaged = await mesh.remote("a", UID.unmanaged);
});
afterAll(() => mesh?.down());

const query = (name: string, socket?: string): Promise<string> =>
  client.run((kit, server, n, s) => kit.query(server, n, s, 300), ADDRESS.c, name, socket);

/** Sends one line on an open session, and returns the reply that arrives within a second. */
const send = (remote: Remote, session: string, line: string): Promise<string> =>
  remote.run(
    (kit, name, text) =>
      new Promise<string>((resolve) => {
        const socket = kit.sockets.get(name);
        const timer = setTimeout(() => resolve("silence"), 1_000);
        socket?.once("data", (bytes) => {
          clearTimeout(timer);
          resolve(bytes.toString());
        });
        socket?.once("close", () => resolve("closed"));
        socket?.write(text);
      }),
    session,
    line,
  );

describe.skipIf(!can)("an open session to an undeclared port, such as SSH", () => {
  test("survives redirect apply, mode all, and remove, in both directions", async () => {
    const [there, here] = [await mesh.remote("c", 0), await mesh.remote("a", 0)];
    for (const remote of [there, here]) {
      await remote.run(async (kit, port) => {
        const server = kit.createServer((socket) => socket.pipe(socket));
        await new Promise<void>((resolve) => server.listen(port, "::", resolve));
      }, SSH_PORT);
    }
    const sessions = [
      [unmanaged, ADDRESS.c],
      [there, ADDRESS.a],
    ] as const;
    expect((await mesh.redirect("a", "remove")).code).toBe(0);
    for (const [remote, host] of sessions) {
      await remote.run(
        (kit, h, port) => {
          const socket = kit.connect(port, h);
          socket.on("error", () => {});
          kit.sockets.set("ssh", socket);
          return new Promise<void>((resolve) => socket.once("connect", resolve));
        },
        host,
        SSH_PORT,
      );
    }
    for (const args of [["apply"], ["apply", "--mode", "all"], ["apply"], ["remove"], ["apply"]]) {
      const [verb = "", ...rest] = args;
      const { code, stderr } = await mesh.redirect("a", verb, ...rest);
      expect(`${args.join(" ")} ${code} ${stderr}`).toBe(`${args.join(" ")} 0 `);
      for (const [remote] of sessions)
        expect(await send(remote, "ssh", `after ${args.join(" ")}`)).toBe(
          `after ${args.join(" ")}`,
        );
    }
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    // The agent renews DNS capture every 300 ms, and then refills the recreated set.
    await eventually("mesh names resolve again", async () => (await query("web")) === vip4, 3_000);
    expect((await mesh.curl("http://web/after-all-that")).code).toBe("200");
  });
});

describe.skipIf(!can)("names", () => {
  test("ordinary names resolve after an agent crash, on new and reused sockets, and mesh names return with the agent", async () => {
    const { vip4 } = await mesh.vipOf("web.default.mesh");
    expect(await query("web", "old")).toBe(vip4);
    expect(await query("www.example.org", "old")).toBe("192.0.2.53");
    expect(await query("nobody.example.net")).toBe("none");
    await mesh.kill("a");
    const diedMs = performance.now();
    for (const socket of [undefined, "old"]) {
      await eventually(
        `an external name resolves on ${socket ?? "a new"} socket`,
        async () => (await query("www.example.org", socket)) === "192.0.2.53",
        2_000,
      );
      const ms = Math.round(performance.now() - diedMs);
      console.log(
        `agent killed: ordinary names again on ${socket ?? "a new"} socket after ${ms} ms`,
      );
    }
    const startedMs = performance.now();
    mesh.startAgent("a");
    await eventually("mesh names resolve again", async () => (await query("web", "old")) === vip4);
    console.log(`agent back: mesh names after ${Math.round(performance.now() - startedMs)} ms`);
    expect(await query("web")).toBe(vip4);
    expect((await mesh.curl("http://web/after-death")).code).toBe("200");
  });
});

describe.skipIf(!can)("without a config server", () => {
  test("traffic continues, an agent restarts from disk, and a change arrives once the server is back", async () => {
    await eventually(
      "the agent connects to the config server",
      async () => (await mesh.status("a"))?.server.isConnected,
    );
    await mesh.kill("server");
    expect((await mesh.curl("http://web/no-server")).code).toBe("200");
    await mesh.kill("b");
    // The rules stay while the agent is down, so no client can bypass it.
    const bare = { host: ADDRESS.b, port: BACKEND.http, send: "GET / HTTP/1.0\r\n\r\n" };
    const past = await (await mesh.remote("c", UID.outside)).run((kit, o) => kit.converse(o), bare);
    expect(past.text).toBe("");
    const startedMs = performance.now();
    mesh.startAgent("b");
    const { snapshotFrom } = await mesh.untilServing("b");
    expect(snapshotFrom).toBe("disk");
    await eventually(
      "a request succeeds",
      async () => (await mesh.curl("http://web/disk")).code === "200",
    );
    const ms = Math.round(performance.now() - startedMs);
    console.log(`agent restarted without a server: serves from disk after ${ms} ms`);
    mesh.startServer();
    await eventually("both agents reconnect", async () => {
      const all = await Promise.all([mesh.status("a"), mesh.status("b")]);
      return all.every((one) => one?.server.isConnected === true);
    });
    await mesh.apply(CHANGE);
    expect((await mesh.curl("http://web/changed")).code).toBe("418");
  });
});

const CHANGE = `
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec:
  hosts: [web]
  http:
    - match: [{ uri: { prefix: /changed } }]
      directResponse: { status: 418 }
    - route: [{ destination: { host: web } }]
`;

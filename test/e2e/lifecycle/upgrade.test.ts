// Tests in-place upgrades. In-flight requests finish in the old process, and new connections go to
// the new one. A broken new executable changes nothing.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chmodSync, copyFileSync, renameSync, writeFileSync } from "node:fs";
import { isRunning } from "#agent/io/host-files.ts";
import { type Member, Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("upgrades in place");
let mesh: Mesh;
let client: Remote;
/** Pids of upgraded agents, which are not children of this process. */
const pids: number[] = [];

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  client = await mesh.remote("a", UID.client);
});
afterAll(async () => {
  for (const pid of pids) if (isRunning(pid)) process.kill(pid, "SIGKILL");
  await mesh?.down();
});

const pidOf = async (host: Member): Promise<number> => (await mesh.untilServing(host)).pid;

/**
 * Sends text on the named connection, and opens it if needed. Returns the text received until
 * `awaited` appears or the connection ends.
 */
const send = (name: string, to: string, text: string, awaited: string): Promise<string> =>
  client.run(
    (kit, socketName, host, payload, end) =>
      new Promise<string>((resolve) => {
        const socket = kit.sockets.get(socketName) ?? kit.connect(80, host);
        kit.sockets.set(socketName, socket);
        let received = "";
        socket.on("error", (error) => resolve(`${received}${error.message}`));
        socket.on("close", () => resolve(`${received}[closed]`));
        socket.on("data", (bytes) => {
          received += bytes.toString();
          if (end !== "" && received.includes(end)) resolve(received);
        });
        socket.write(payload);
      }),
    name,
    to,
    text,
    awaited,
  );

const UPLOAD =
  "POST /echo HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n";
const GET = "GET /kept HTTP/1.1\r\nhost: web\r\n\r\n";

describe.skipIf(!can)("an agent that is upgraded in place", () => {
  for (const host of ["a", "b"] as const satisfies readonly Member[]) {
    test(`finishes in-flight requests and serves one more request on an idle connection: host ${host}`, async () => {
      const { vip4 } = await mesh.vipOf("web.default.mesh");
      await eventually(
        "a request succeeds",
        async () => (await mesh.curl("http://web/up")).code === "200",
      );
      const before = await pidOf(host);
      const [upload, kept] = [`upload ${host}`, `kept ${host}`];
      expect(await send(upload, vip4, UPLOAD, "first")).toContain("first");
      expect(await send(kept, vip4, GET, "\r\n\r\n")).toStartWith("HTTP/1.1 200");
      const { code, stdout, stderr } = await mesh.upgrade(host);
      expect(`${code} ${stderr}`).toBe("0 ");
      const after = await pidOf(host);
      pids.push(after);
      expect(stdout).toContain(`(pid ${before}) -> `);
      expect(after).not.toBe(before);
      for (let i = 0; i < 20; i++) expect((await mesh.curl("http://web/new")).code).toBe("200");
      expect(isRunning(before)).toBe(true);
      expect(await send(upload, vip4, "4\r\nlast\r\n0\r\n\r\n", "0\r\n\r\n")).toContain("last");
      const again = await send(kept, vip4, GET, host === "a" ? "" : "\r\n\r\n");
      expect(again).toStartWith("HTTP/1.1 200");
      if (host === "a") expect(again).toMatch(/connection: close[\s\S]*\[closed\]$/);
    });
  }

  test("keeps serving when the new executable fails to start, and reports why", async () => {
    const path = mesh.executable;
    if (path === undefined) throw new Error("this needs dist/meshctl: run `npm run build`");
    const good = `${path}.good`;
    copyFileSync(path, good);
    chmodSync(good, 0o755);
    writeFileSync(`${path}.bad`, "#!/bin/sh\nexit 3\n", { mode: 0o755 });
    renameSync(`${path}.bad`, path);
    const before = await pidOf("a");
    const { code, stderr } = await mesh.upgrade("a", good);
    renameSync(good, path);
    expect(code).toBe(1);
    expect(stderr).toContain("the new process exited with 3");
    expect(await pidOf("a")).toBe(before);
    expect((await mesh.curl("http://web/after-all")).code).toBe("200");
    await eventually(
      "the agent connects to the config server",
      async () => (await mesh.status("a"))?.server.isConnected,
    );
  });
});

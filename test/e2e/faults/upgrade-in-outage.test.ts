// An agent is upgraded while its peer cannot learn of that, and still uses a session of the old process.

import { afterAll, expect } from "bun:test";
import { setTimeout as sleep } from "node:timers/promises";
import { isRunning } from "#agent/io/host-files.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { dropping } from "./network-faults.ts";

const test = testIf(await canRun("an upgrade in an outage"));
const UPLOAD =
  "POST /echo HTTP/1.1\r\nhost: web\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\n";
let mesh: Mesh;
afterAll(() => mesh?.down());

test("a POST on a session without streams is served, and then the old process exits", async () => {
  mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
  const client = await mesh.remote("a", UID.client);
  const { vip4 } = await mesh.vipOf("web.default.mesh");
  const { pid } = await mesh.untilServing("b");
  const connect = () =>
    client.run(
      (kit, host) =>
        new Promise<void>((resolve) => kit.sockets.set("web", kit.connect(80, host, resolve))),
      vip4,
    );
  /** Aborts the upload at its response, so that the agents keep no idle stream. */
  const post = () =>
    client.run(
      (kit, request) =>
        new Promise<string>((resolve) => {
          const socket = kit.sockets.get("web");
          socket?.on("error", ({ message }) => resolve(message)).write(request);
          socket?.once("data", (bytes) => {
            socket.resetAndDestroy();
            resolve(bytes.toString());
          });
        }),
      UPLOAD,
    );
  await connect();
  expect(await post()).toStartWith("HTTP/1.1 200");
  await connect();
  await sleep(500);

  let response: Promise<string> | undefined;
  await dropping(mesh.hosts, "a", 100, async () => {
    response = post();
    expect((await mesh.upgrade("b")).code).toBe(0);
    await sleep(9_000); // longer than an old process without work needs to exit
  });
  expect(await response).toStartWith("HTTP/1.1 200");
  await eventually("the old process exits", () => !isRunning(pid), 20_000);
});

// Tests that local apps are found without a connection.
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { Loop } from "#agent/os/loop/loop.ts";
import { accept, connectTcp, listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { acceptQueueAt } from "#agent/os/netlink/socket-owner.ts";
import { listenLocally } from "./listening-socket.ts";
import { probeUnix } from "./local-probe.ts";

const loop = new Loop();

test("the probe of a unix socket leaves nothing to accept", () => {
  const directory = mkdtempSync(`${tmpdir()}/probe-`);
  const path = `${directory}/app`;
  const listener = listenLocally(path);
  expect(probeUnix(loop, path)).toBeUndefined();
  expect(accept(loop, listener)).toBe(-1);
  loop.libc.close(listener);
  expect(probeUnix(loop, path)).toBe("ECONNREFUSED");
  rmSync(directory, { recursive: true });
  expect(probeUnix(loop, path)).toBe("ENOENT");
});

test("a TCP listener counts as accepting on its own address, until its queue is full", async () => {
  const listener = listenTcp(loop, "127.0.0.1", 0);
  if (!listener.ok) throw new Error(listener.error);
  loop.libc.listen(listener.value, 0);
  const at = localEnd(loop, listener.value);
  const found = [at.address, "127.0.0.2", "::1"].map((address) =>
    acceptQueueAt(loop, { ...at, address }),
  );
  expect(found).toEqual(["free", undefined, undefined]);
  const client = connectTcp(loop, at.address, at.port, undefined);
  if (!client.ok) throw new Error(client.error);
  while (acceptQueueAt(loop, at) !== "full") await new Promise((resolve) => setImmediate(resolve));
  for (const { value } of [client, listener]) loop.libc.close(value);
});

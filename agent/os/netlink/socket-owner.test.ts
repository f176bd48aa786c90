// Tests looking up the uid that owns a connection.
import { expect, test } from "bun:test";
import { spawn } from "node:child_process";
import { connect, createServer, type Socket } from "node:net";
import { Loop } from "#agent/os/loop/loop.ts";
import { ownerOf } from "./socket-owner.ts";

const isRoot = process.getuid?.() === 0;
const OTHER_UID = 62_499;
const DIAL = `require("node:net").connect(Number(process.argv[1]), process.argv[2]).on("close", () => process.exit())`;

for (const address of ["127.0.0.1", "::1"]) {
  test(`the kernel reports the owner of a connection over ${address}, and none once it is closed`, async () => {
    const loop = new Loop();
    const accepted: ((socket: Socket) => void)[] = [];
    const server = createServer((socket) => accepted.shift()?.(socket));
    const next = (): Promise<Socket> => new Promise((resolve) => accepted.push(resolve));
    await new Promise<void>((resolve) => server.listen(0, address, resolve));
    const { port } = server.address() as { port: number };
    const to = { address, port };

    const first = next();
    const client = connect(port, address);
    const own = await first;
    const from = { address, port: own.remotePort ?? 0 };
    expect(ownerOf(loop, from, to)?.uid).toBe(process.getuid?.() ?? -1);
    await new Promise<void>((resolve) => client.once("close", () => resolve()).destroy());
    expect(ownerOf(loop, from, to)).toBeUndefined();

    if (isRoot) {
      const second = next();
      const args = ["-e", DIAL, `${port}`, address];
      const child = spawn("node", args, { uid: OTHER_UID, stdio: "ignore" });
      const theirs = await second;
      expect(ownerOf(loop, { address, port: theirs.remotePort ?? 0 }, to)?.uid).toBe(OTHER_UID);
      theirs.destroy();
      child.kill();
    }
    server.close();
    loop.stop();
  });
}

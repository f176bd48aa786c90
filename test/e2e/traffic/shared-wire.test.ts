// Tests TCP connections that share an mTLS connection, on real kernels: their handshakes, a slow
// link, and a short outage.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("TCP over a shared connection");
let mesh: Mesh;
let client: Remote;
let echo = "";

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up({ agentArgs: ["--workers", "1"] });
  client = await mesh.remote("a", UID.client);
  echo = (await mesh.vipOf("raw.default.mesh")).vip4;
});
afterAll(() => mesh?.down());

async function asRoot(host: "a" | "b", command: string): Promise<void> {
  const { code, stderr } = await mesh.hosts.run(host, command.split(" "), { uid: 0 });
  expect(`${code} ${stderr}`).toBe("0 ");
}

/** Sends `bytes` on the connection of that name, which opens at its first use. */
const exchange = (name: string, bytes: number): Promise<string> =>
  client.run(
    (kit, host, key, length) => {
      const socket = kit.sockets.get(key) ?? kit.connect(9000, host).on("error", () => {});
      kit.sockets.set(key, socket);
      if (socket.destroyed) return "closed";
      const sent = Buffer.alloc(length, "a pattern of 23 bytes. ");
      socket.removeAllListeners("data").removeAllListeners("close").write(sent);
      return new Promise<string>((resolve) => {
        let at = 0;
        socket.on("close", () => resolve("closed"));
        socket.on("data", (piece: Buffer) => {
          if (!piece.equals(sent.subarray(at, at + piece.length))) resolve("corrupt");
          at += piece.length;
          if (at === length) resolve("echoed");
        });
      });
    },
    echo,
    name,
    bytes,
  );

describe.skipIf(!can)("TCP over a shared connection", () => {
  test("100 connections in sequence need no further handshake", async () => {
    expect(await exchange("idle", 1)).toBe("echoed");
    const handshakes = () => mesh.metric("b", "ironmesh_mesh_handshakes_total");
    const before = await handshakes();
    const texts = await client.run(async (kit, host) => {
      const all = new Set<string>();
      for (let i = 0; i < 100; i++)
        all.add((await kit.converse({ host, port: 9000, send: "hello", until: "hello" })).text);
      return [...all];
    }, echo);
    expect([texts, await handshakes()]).toEqual([["hello"], before]);
  });

  test.each(["a", "b"] as const)(
    "a bulk transfer moves away from small calls on the slow link of host %s, and arrives whole",
    async (host) => {
      const resumed = () => mesh.metric("a", "ironmesh_connections_resumed_total");
      const before = await resumed();
      await asRoot(host, "tc qdisc add dev eth0 root tbf rate 10mbit burst 32k latency 20ms");
      const bulk = exchange(`bulk ${host}`, 30e6);
      const hasMoved = async () =>
        (await exchange("idle", 1)) === "echoed" && (await resumed()) > before;
      await eventually("the transfer moves", hasMoved, 20_000);
      await asRoot(host, "tc qdisc del dev eth0 root");
      expect([await bulk, await resumed()]).toEqual(["echoed", before + 1]);
    },
  );

  test("a busy connection and its idle neighbour survive a one-way outage", async () => {
    expect(await exchange("busy", 1)).toBe("echoed");
    await Bun.sleep(1_000);
    const rule = `INPUT -s ${ADDRESS.a} -p tcp -j DROP`;
    await asRoot("b", `iptables -I ${rule}`);
    const busy = exchange("busy", 100_000);
    await Bun.sleep(5_000);
    await asRoot("b", `iptables -D ${rule}`);
    expect(await busy).toBe("echoed");
    expect([await exchange("new", 1), await exchange("idle", 1)]).toEqual(["echoed", "echoed"]);
  });
});

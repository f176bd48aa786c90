import { expect, test } from "bun:test";
import { addressOf, parseSocketTable, readReceiveQueues, readSocketTable } from "./socket-table.ts";

test("a real listener is listed with its address and user, and only in its own state", () => {
  using server = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  const rowsIn = (state: "listen" | "established") =>
    readSocketTable("tcp", state).filter(
      ({ local }) => local.port === server.port && local.address === "127.0.0.1",
    );
  expect(rowsIn("listen")).toMatchObject([{ uid: process.getuid?.() }]);
  expect(rowsIn("established")).toEqual([]);
});

test("a connection that its server has not accepted counts in the port's queue", () => {
  using server = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  expect(readReceiveQueues().get(server.port)).toBeUndefined();
  Bun.spawnSync(["bash", "-c", `: >/dev/tcp/127.0.0.1/${server.port}`]);
  expect(readReceiveQueues().get(server.port)).toBe(1);
});

test("IPv6 is given in canonical form, and an IPv4-mapped address as IPv4", () => {
  const ends = "000000FD000000000000000001000000:0050 0000000000000000FFFF00000900000A:9C40";
  const text = `   0: ${ends} 01 00000000:00000000 00:00000000 00000000    33        0 77 1`;
  expect(parseSocketTable(text, "established", "connecting")).toEqual([
    {
      local: { address: "fd00::1", port: 80 },
      peer: { address: "10.0.0.9", port: 40_000 },
      uid: 33,
      inode: "77",
    },
  ]);
});

test("hexadecimal addresses from /proc are converted to standard notation", () => {
  expect(addressOf("0100007F")).toBe("127.0.0.1");
  expect(addressOf("00000000")).toBe("0.0.0.0");
  expect(addressOf("00000000000000000000000001000000")).toBe("::1");
  expect(addressOf("B80D0120000000000000000001000000")).toBe("2001:db8::1");
});

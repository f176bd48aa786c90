// Tests listing the listening sockets of the host.

import { afterAll, expect, test } from "bun:test";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:net";
import { hostRunner } from "#agent/os/process/exec.ts";
import { isSkipped, needsProgram } from "#test/support/base/skip.ts";
import { isAnyBound, ListeningSockets, listListening } from "./listening.ts";

const [one, all, datagrams] = [createServer(), createServer(), createSocket("udp6")];
afterAll(() => {
  for (const socket of [one, all, datagrams]) socket.close();
});

const ssTest = test.skipIf(isSkipped("listening sockets", needsProgram("ss")));

ssTest(
  "the kernel and ss list listening sockets, and distinguish specific from wildcard addresses",
  async () => {
    const kernel = new ListeningSockets();
    await once(one.listen(0, "127.0.0.9"), "listening");
    await once(all.listen(0, "::"), "listening");
    datagrams.bind(0, "::1");
    await once(datagrams, "listening");
    const [own, shared] = [one, all].map((server) => (server.address() as { port: number }).port);
    const { port } = datagrams.address();
    const textOf = (tcp = 0, udp?: number): string =>
      kernel.text({ tcp: new Set([tcp]), udp: new Set(udp === undefined ? [] : [udp]) });
    expect([textOf(own), textOf(shared), textOf(1, port)].map(isAnyBound)).toEqual([
      true,
      false,
      true,
    ]);
    expect(textOf(1)).toBe("");
    const listed = await listListening(hostRunner());
    const found = listed.ok ? listed.value : [];
    const uid = process.getuid?.();
    for (const socket of [
      { isUdp: false, address: "127.0.0.9", port: own, uid },
      { isUdp: false, address: "*", port: shared, uid },
      { isUdp: true, address: "::1", port, uid },
    ])
      expect(found).toContainEqual(expect.objectContaining(socket));
  },
);

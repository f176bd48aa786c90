// Tests replies that an app sends to the client's own port instead of the flow's.
import { expect, test } from "bun:test";
import { UdpReplies } from "#agent/control/supervisor/udp-replies.ts";
import { SIP_IDLE_MS } from "#agent/proxy/udp/protocols/addressed-replies.ts";
import { CLIENT_ID, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { DENIED, UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import {
  captured,
  MemoryDatagrams,
  memoryFlowFile,
} from "#test/support/network/memory-datagrams.ts";

const invite = (port: number): string =>
  `INVITE sip:b SIP/2.0\r\nVia: SIP/2.0/UDP a:${port};branch=1\r\n\r\n`;
const INVITE = invite(5_000);
const LOOPBACK_ONLY = 5_004;
const serialOf = (host: string, renewal = "0"): string => host.repeat(28) + renewal.repeat(12);

/** The client has sent `first` from port 5000. `users` has the uid of each open port of its host. */
function afterRequest(first: string) {
  const users = new Map([
    [5_000, 1],
    [5_001, 1],
    [5_002, 2],
    [LOOPBACK_ONLY, 1],
    [5_060, 1],
  ]);
  const mesh = new UdpMesh(
    {},
    {},
    {
      userOf: ({ address, port }) =>
        port === LOOPBACK_ONLY && address !== "127.0.0.1" ? undefined : users.get(port),
    },
  );
  mesh.nextPeer = { identity: CLIENT_ID, peerSerial: serialOf("a") };
  mesh.send(first);
  mesh.settle();
  const drops: string[] = [];
  const arrives = async (port: number, fromPort = 8_080, missing = 0): Promise<boolean> => {
    const from = { address: "10.0.0.2", port: fromPort };
    const threads = [mesh.called, ...mesh.otherThreads];
    await new UdpReplies({
      query: async (ends) => ({
        replies: threads.map((thread) => ends.map((one) => thread.candidatesFor(one))),
        missing,
      }),
      send: (reply, peer) => {
        for (const thread of threads) thread.sendAddressed(reply, peer);
      },
      drop: (reason) => drops.push(reason),
    }).route(captured(from, { address: "10.0.0.1", port }, "BYE"));
    mesh.settle();
    return mesh.atClient.replies.splice(0).includes(`${VIP}:80 BYE`);
  };
  return { mesh, users, arrives, drops };
}

test("an addressed reply needs the called port, all threads and the policies' permission", async () => {
  const { mesh, arrives } = afterRequest("any");
  expect(await arrives(5_000)).toBe(true);
  expect(await arrives(5_000, 8_081)).toBe(false);
  expect(await arrives(5_000, 8_080, 1)).toBe(false);
  mesh.declare(DENIED);
  expect(await arrives(5_000)).toBe(false);
});

test.each([
  ["named in Via", invite(5_001), 5_001, true],
  ["named in Contact", 'SIP/2.0 200 OK\r\nm: "A" <sip:a:1@[::2]:5001>\r\n', 5_001, true],
  ["named by default", "BYE sip:b SIP/2.0\r\nv: SIP/2.0/UDP a;branch=1\r\n", 5_060, true],
  ["named by the server", "SIP/2.0 200 OK\r\nVia: SIP/2.0/UDP b:5001\r\n", 5_001, false],
  ["named in the body", `${INVITE}Contact: sip:a:5001`, 5_001, false],
  ["not named", "any", 5_001, false],
  ["of another user", invite(5_002), 5_002, false],
  ["closed", invite(5_003), 5_003, false],
  ["only on loopback", invite(LOOPBACK_ONLY), LOOPBACK_ONLY, false],
])(
  "a server reaches only a second port that the client offers: %s",
  async (_, first, port, isReached) => {
    expect(await afterRequest(first).arrives(port)).toBe(isReached);
  },
);

test.each([
  ["another identity", `${CLIENT_ID}2`, serialOf("a"), INVITE, [false, false]],
  ["another host", CLIENT_ID, serialOf("b"), INVITE, [false, false]],
  ["another host with unknown ports", CLIENT_ID, serialOf("b"), "any", [false, false]],
  ["another host with another port", CLIENT_ID, serialOf("b"), invite(5_001), [true, false]],
  ["a renewed certificate", CLIENT_ID, serialOf("a", "1"), INVITE, [true, true]],
])(
  "a reply reaches at most one peer at a shared address: %s",
  async (_, identity, peerSerial, text, reached) => {
    const { mesh, arrives, drops } = afterRequest(INVITE);
    mesh.addServerThread();
    mesh.nextPeer = { identity, peerSerial };
    const second = new MemoryDatagrams(mesh.cable, "10.0.0.1");
    const request = captured(
      { address: "127.0.0.1", port: 5_000 },
      { address: VIP, port: 80 },
      text,
    );
    mesh.flowFiles.client = memoryFlowFile(); // or it would continue the first flow
    mesh.planeOf(mesh.client, second).takeOutbound(request, 14_481, 0);
    mesh.settle();
    expect(second.replies.splice(0)).toHaveLength(1);
    expect([await arrives(5_000), second.replies.length > 0]).toEqual(reached);
    expect(drops).toEqual(reached[0] ? [] : ["ambiguous_reply"]);
  },
);

test.each([
  ["SIP", INVITE, true, 600_000, true],
  ["SIP after more than an hour", INVITE, true, SIP_IDLE_MS + 90_000, false],
  ["SIP from a closed socket", INVITE, false, 90_000, false],
  ["another protocol", "any", true, 90_000, false],
])(
  "only an open SIP socket's flow outlasts the idle timeout: %s",
  async (_, first, isOpen, ms, isKept) => {
    const { mesh, users, arrives } = afterRequest(first);
    if (!isOpen) users.clear();
    mesh.settle(ms);
    expect(await arrives(5_000)).toBe(isKept);
  },
);

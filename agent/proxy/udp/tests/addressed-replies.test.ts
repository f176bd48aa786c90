// Tests replies that an app sends to the client's own port instead of the flow's.
import { expect, test } from "bun:test";
import { SIP_IDLE_MS } from "#agent/proxy/udp/addressed-replies.ts";
import { VIP } from "#test/support/mesh/mesh-fixture.ts";
import { DENIED, UdpMesh } from "#test/support/mesh/udp-mesh.ts";
import { captured } from "#test/support/network/memory-datagrams.ts";

const INVITE = "INVITE sip:b SIP/2.0\r\n";

/** The client has sent `first` from port 5000. `users` has the uid of each open port of its host. */
function afterRequest(first: string) {
  const users = new Map([
    [5_000, 1],
    [5_001, 1],
    [5_002, 2],
  ]);
  const mesh = new UdpMesh({}, {}, { userOf: ({ port }) => users.get(port) });
  mesh.send(first);
  mesh.settle();
  const arrives = (port: number, fromPort = 8_080): boolean => {
    const from = { address: "10.0.0.2", port: fromPort };
    mesh.called.sendAddressed(captured(from, { address: "10.0.0.1", port }, "BYE"));
    mesh.settle();
    return mesh.atClient.replies.splice(0).includes(`${VIP}:80 BYE`);
  };
  return { mesh, users, arrives };
}

test("an addressed reply reaches only the client's user, from the called port, while policies allow it", () => {
  const { mesh, arrives } = afterRequest("any");
  expect([5_000, 5_001, 5_002, 5_003].filter((port) => arrives(port))).toEqual([5_000, 5_001]);
  expect(arrives(5_000, 8_081)).toBe(false);
  mesh.declare(DENIED);
  expect(arrives(5_000)).toBe(false);
});

test.each([
  ["SIP", INVITE, true, 600_000, true],
  ["SIP after more than an hour", INVITE, true, SIP_IDLE_MS + 90_000, false],
  ["SIP from a closed socket", INVITE, false, 90_000, false],
  ["another protocol", "any", true, 90_000, false],
])(
  "only an open SIP socket's flow outlasts the idle timeout: %s",
  (_, first, isOpen, ms, isKept) => {
    const { mesh, users, arrives } = afterRequest(first);
    if (!isOpen) users.clear();
    mesh.settle(ms);
    expect(arrives(5_000)).toBe(isKept);
  },
);

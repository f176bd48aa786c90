// Tests datagrams near the path MTU, on paths that drop longer packets and IP fragments.
import { expect, test } from "bun:test";
import fc from "fast-check";
import { UdpMesh } from "#test/support/mesh/udp-mesh.ts";

/** The app's reply is this much longer than the request. */
const REPLY_BYTES = 3;

function echo(mesh: UdpMesh, length: number): { isEchoed: boolean; wire: number[] } {
  const text = "".padEnd(length, "0123456789a");
  mesh.send(text);
  mesh.settle();
  return {
    isEchoed: mesh.atClient.replies.splice(0).some((reply) => reply.endsWith(` re ${text}`)),
    wire: mesh.cable.sent.splice(0).map(({ bytes }) => bytes.length),
  };
}

test.each([
  [1_472, 1_472],
  [1_392, 1_472],
  [8_972, 8_972],
  [1_472, 8_972],
  [548, 548],
])(
  "a path for %d bytes carries exactly those from the start, if the kernel reports %d",
  (limit, reported) => {
    const mesh = new UdpMesh();
    mesh.cable.pathBytes = reported;
    mesh.cable.fate = ({ bytes }) => bytes.length <= limit;
    for (let length = limit; length > limit - 40; length--)
      expect([length, echo(mesh, length - REPLY_BYTES).isEchoed]).toEqual([length, true]);
    expect(echo(mesh, limit + 1 - REPLY_BYTES).isEchoed).toBe(false);
  },
);

test("datagrams stay whole while probes pass, and are split after the path shrinks silently", () => {
  const mesh = new UdpMesh();
  expect(echo(mesh, 1_200).wire).toEqual([1_228, 1_231]);
  echo(mesh, 1_380);
  expect(echo(mesh, 1_380).wire).toEqual([1_408, 1_411]);
  for (let i = 0; i < 30; i++) expect(echo(mesh, 1_380).wire).toContain(1_408);
  mesh.cable.fate = ({ bytes }) => bytes.length <= 1_392;
  for (let i = 0; i < 13; i++) echo(mesh, 1_380);
  expect(echo(mesh, 1_380).isEchoed).toBe(true);
});

test("lost, reordered and repeated parts yield each complete datagram once, and nothing else", () => {
  const texts = [..."abcdef"].map((letter) => letter.repeat(1_460));
  const arrivals = fc.array(fc.nat(2 * texts.length - 1), { maxLength: 30, size: "max" });
  fc.assert(
    fc.property(arrivals, (order) => {
      const mesh = new UdpMesh();
      mesh.cable.fate = () => false;
      for (const text of texts) mesh.send(text);
      mesh.settle();
      const parts = mesh.cable.sent.splice(0);
      for (const part of order.flatMap((i) => parts[i] ?? [])) mesh.cable.deliver(part);
      expect(mesh.texts().toSorted()).toEqual(
        texts.filter((_, i) => order.includes(2 * i) && order.includes(2 * i + 1)),
      );
    }),
    { seed: 25, numRuns: 50 },
  );
});

// Tests datagrams to a service whose endpoint is a host name.
import { expect, test } from "bun:test";
import { EARLY_BYTES_MAX } from "#agent/proxy/udp/early-datagrams.ts";
import { UDP_BOUNDS } from "#agent/proxy/udp/udp-context.ts";
import { UdpPlane } from "#agent/proxy/udp/udp-plane.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { captured, MemoryCable, MemoryDatagrams } from "#test/support/network/memory-datagrams.ts";

const DNS = `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: dns }
spec:
  hosts: [dns.example]
  resolution: DNS
  ports: [{ number: 53, name: dns, protocol: UDP, targetPort: 5353 }]
`;

function start() {
  const mesh = new DocumentMesh(DNS);
  const cable = new MemoryCable(mesh.clock);
  const datagrams = new MemoryDatagrams(cable, "10.0.0.1");
  const udp = new UdpPlane({ meshPort: 15_008, bounds: UDP_BOUNDS }, mesh.client.plane, datagrams);
  udp.swap();
  const [service] =
    mesh.client.plane.view?.snapshot.services.filter(({ host }) => host === "dns.example") ?? [];
  const to = { address: service?.vip4 ?? "", port: 53 };
  return {
    send: (text: string) =>
      udp.takeOutbound(captured({ address: "127.0.0.1", port: 5_000 }, to, text), 14_481, 0),
    resolveTo: (...addresses: string[]) =>
      mesh.client.plane.onNamesResolved([
        { name: "dns.example", positions: addresses, first: addresses[0] },
      ]),
    sent: () =>
      cable.sent.map(({ path, bytes }) => [path.split(">")[1], new TextDecoder().decode(bytes)]),
    dropped: () =>
      mesh.client.count("ironmesh_udp_dropped_total", { reason: "no_healthy_upstream" }),
    pass: (ms: number) => mesh.clock.pass(ms),
    used: mesh.client.usedNames,
  };
}

test("the first datagrams wait until the name is resolved", () => {
  const { send, resolveTo, sent, pass, used } = start();
  send("a");
  send("b");
  pass(100);
  expect([used, sent()]).toEqual([["dns.example"], []]);
  resolveTo("192.0.2.7");
  pass(100);
  send("c");
  expect(sent()).toEqual(["a", "b", "c"].map((text) => ["192.0.2.7:5353", text]));
});

test("waiting datagrams are dropped after a timeout, beyond a size limit, or if the name has no address", () => {
  const waiting = start();
  waiting.send("a");
  waiting.pass(UDP_BOUNDS.dialTimeoutMs + 100);
  expect(waiting.dropped()).toBe(1);
  waiting.resolveTo("192.0.2.7");
  waiting.pass(100);
  expect(waiting.sent()).toEqual([]);
  const many = start();
  many.send("x".repeat(EARLY_BYTES_MAX));
  many.send("y");
  expect(many.dropped()).toBe(1);
  many.resolveTo();
  many.pass(100);
  expect([many.dropped(), many.sent()]).toEqual([2, []]);
});

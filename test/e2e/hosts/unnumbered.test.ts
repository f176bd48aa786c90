// Tests a declared port on a host whose incoming interface has no address, as with BGP unnumbered.

import { afterEach, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { withRepeats } from "#test/support/base/full-tier.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("interfaces without an address");
const STOPPED_PORT = 7_200;
const STOPPED = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: stopped }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services: [{ name: stopped, ports: [{ port: ${STOPPED_PORT}, protocol: TCP }] }]`;

let mesh: Mesh;
afterEach(() => mesh?.down());

for (const backend of withRepeats("iptables", "nft"))
  test.skipIf(!can)(
    `with ${backend}, a plaintext client reaches an app over an interface without an address, or is refused`,
    async () => {
      mesh = await Mesh.up({ agentArgs: ["--redirect", backend] });
      await mesh.apply(STOPPED);
      const script = `ip address add ${ADDRESS.b}/32 dev lo
        ip -4 address flush dev eth0
        ip route add ${ADDRESS.a} dev eth0 src ${ADDRESS.b}
        ip route add ${ADDRESS.c} dev eth0 src ${ADDRESS.b}`;
      expect((await mesh.hosts.run("b", ["sh", "-ec", script], { uid: 0 })).stderr).toBe("");
      const outside = await mesh.remote("c", UID.outside);
      const call = (to: number) =>
        outside.run(
          async (kit, host, port) =>
            (await kit.converse({ host, port, send: "hi", until: "hi" })).how,
          ADDRESS.b,
          to,
        );
      const opened = () => mesh.metric("b", "istio_tcp_connections_opened_total");
      const before = await opened();
      expect([await call(BACKEND.echo), await call(STOPPED_PORT)]).toEqual(["enough", "refused"]);
      await eventually("the agent has served it", async () => (await opened()) > before);
    },
  );

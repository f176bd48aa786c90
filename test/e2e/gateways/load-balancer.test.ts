// Tests the shutdown of one of two gateways behind HAProxy. Hosts a and b are gateways, and c runs
// HAProxy, the clients and the app.
import { expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { OUTSIDE, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

const PORT = 8_000;
const GATEWAYS = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { istio: ingressgateway } }
spec: { hosts: [a, b], serviceAccount: edge, process: { agent: true } }
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: public }
spec:
  hosts: ["*"]
  gateways: [public]
  http: [{ route: [{ destination: { host: half.test } }] }]
`;
/** Without retries, so that every refused connection fails a request. */
const HAPROXY = `
global
  maxconn 100
defaults
  mode http
  retries 0
  timeout connect 10s
  timeout client 60s
  timeout server 60s
  option http-server-close
listen edge
  bind 127.0.0.1:${PORT}
  balance roundrobin
  option httpchk GET /healthz/ready
  timeout check 10s
  default-server check port 15020 inter 300ms fall 2
  server a ${ADDRESS.a}:80
  server b ${ADDRESS.b}:80
`;

test.skipIf(!(await canRun("gateways behind a load balancer")))(
  "a gateway that gets SIGTERM leaves HAProxy's rotation without a failed request",
  async () => {
    const mesh = await Mesh.up({ agentArgs: ["--metrics", "0.0.0.0:15020"] });
    try {
      for (const host of ["a", "b"])
        await mesh.meshctl("host", "grant", "add", host, "default/edge");
      await mesh.apply(GATEWAYS);
      const outside = await mesh.remote("c", UID.outside);
      await outside.run(async (kit, port) => {
        const server = kit.createHttpServer((_request, response) => response.end("done"));
        await new Promise<void>((resolve) => server.listen(port, "::", resolve));
      }, OUTSIDE.fine);
      const post = (host: string, port: number): Promise<string> =>
        outside.run(
          async (kit, to) => {
            const send = "POST / HTTP/1.1\r\nhost: shop\r\ncontent-length: 0\r\n\r\n";
            const options = { ...to, send, until: "\r\n\r\n", withinMs: 20_000 };
            const { text, how } = await kit.converse(options);
            return text.slice(9, 12) || how;
          },
          { host, port },
        );
      for (const host of [ADDRESS.a, ADDRESS.b])
        await eventually("the gateway serves", async () => (await post(host, 80)) === "200");
      const config = `${mesh.hosts.directory}/haproxy.cfg`;
      writeFileSync(config, HAPROXY, { mode: 0o644 });
      const command = ["/usr/sbin/haproxy", "-db", "-f", config];
      mesh.hosts.spawn("c", command, { uid: UID.outside, log: "haproxy" });
      await eventually("HAProxy serves", async () => (await post("127.0.0.1", PORT)) === "200");

      let isRunning = true;
      void mesh.kill("a", "SIGTERM").then(() => {
        isRunning = false;
      });
      const statuses = new Set<string>();
      while (isRunning) statuses.add(await post("127.0.0.1", PORT));
      for (let i = 0; i < 4; i++) statuses.add(await post("127.0.0.1", PORT));
      expect([...statuses]).toEqual(["200"]);
      expect(mesh.log("haproxy")).toMatch(/edge\/a is DOWN.*code: 503/);
    } finally {
      await mesh.down();
    }
  },
  120_000,
);
